//! Tells `host-local` whose previous addresses a new endpoint should get.
//!
//! Since version 29, Docker names the container in its request. Older versions pass only a MAC,
//! which identifies the container if the user has chosen it. Otherwise
//! [`starting`](crate::starting) asks Docker's API. At boot, the API doesn't respond, so the driver
//! has to guess, and corrects the record once it learns the name.
//!
//! `host-local` keeps one *record* of previous addresses for each *holder*, a key made of a
//! container's networks and name. A *slot* holds previous addresses that an older driver stored
//! without a name.

use std::collections::HashSet;
use std::net::IpAddr;

use cni::networks::Networks;
use ipam::{Memory, Record};
use netlink::Mac;

use super::endpoint::Endpoint;
use super::pools::Slot;
use super::protocol::PoolId;

const RUNTIME: &str = "docker";

/// The records that an endpoint in one network could take over, because their addresses are free.
#[derive(Debug, Default)]
pub struct Vacancies {
    /// The records of known containers, each with the container's name; most recently used first.
    named: Vec<(String, Record)>,
    /// The holder of the pool's first free slot, which is the fallback if no named record matches.
    slot: Option<String>,
}

/// Whose addresses an endpoint should get.
#[derive(Debug)]
pub enum Claim {
    Certain(String),
    /// The most recently used of the [`Vacancies`] that belongs to one of these containers, or to
    /// any container if `None`.
    Among(Option<Vec<String>>),
}

impl Vacancies {
    /// `networks` is `None` if the pool's network is unknown.
    pub fn new(
        memory: &Memory,
        pool: PoolId,
        networks: Option<&Networks>,
        leased: &HashSet<IpAddr>,
    ) -> Self {
        let is_free = |record: &&Record| !record.addresses.iter().any(|it| leased.contains(it));
        let free = memory.records().iter().filter(is_free);
        let prefix = networks.map(|networks| holder(networks, ""));
        let named = free.clone().rev().filter_map(|record| {
            let name = record.holder.strip_prefix(prefix.as_ref()?)?;
            Some((name.to_owned(), record.clone()))
        });
        let slots = slot_holder(&pool.to_string(), "");
        let mut holders = free.map(|record| &record.holder);
        Self {
            named: named.collect(),
            slot: holders.find(|it| it.starts_with(&slots)).cloned(),
        }
    }

    /// The holder whose container had this MAC.
    pub fn with_mac(&self, mac: Mac) -> Option<String> {
        let mac = mac.to_string();
        let found = self.named.iter().find(|(_, record)| record.mac == mac);
        found.map(|(_, record)| record.holder.clone())
    }

    /// The containers that a request with an unknown MAC may be for, most recently used first.
    pub fn candidates(&self) -> impl Iterator<Item = (&str, &Record)> {
        let named = self.named.iter().filter(|(_, it)| !it.is_mac_fixed);
        named.map(|(name, record)| (name.as_str(), record))
    }

    /// The holder whose addresses satisfy `claim`; `None` if the container needs new addresses.
    pub fn grant(&self, claim: &Claim) -> Option<String> {
        let names = match claim {
            Claim::Certain(holder) => return Some(holder.clone()),
            Claim::Among(names) => names.as_ref(),
        };
        let is_meant = |name: &str| names.is_none_or(|names| names.iter().any(|it| it == name));
        let found = self.candidates().find(|(name, _)| is_meant(name));
        let holder = found.map(|(_, record)| &record.holder);
        holder.or(self.slot.as_ref()).cloned()
    }
}

pub fn holder(networks: &Networks, name: &str) -> String {
    ipam::holder(RUNTIME, networks, name)
}

/// The record of an endpoint; `None` until the name of its container is known.
pub fn record(endpoint: &Endpoint) -> Option<Record> {
    let description = endpoint.details.description.as_ref();
    let requested = endpoint.requested();
    let dynamic = endpoint.leased().filter(|it| !requested.contains(it));
    Some(Record {
        holder: holder(&endpoint.details.networks, endpoint.name()?),
        addresses: dynamic.collect(),
        mac: endpoint.mac().to_owned(),
        is_mac_fixed: endpoint.details.is_mac_fixed
            || description.is_some_and(|it| it.has_chosen_mac && !endpoint.details.is_additional),
    })
}

/// The record for a pool's slot. It lasts until a container takes it over.
pub fn slot_record(pool: &str, slot: Slot) -> Option<Record> {
    Some(Record {
        holder: slot_holder(pool, &slot.first()?.to_string()),
        addresses: slot,
        ..Record::default()
    })
}

fn slot_holder(pool: &str, address: &str) -> String {
    format!("{RUNTIME}-pool/{pool}/{address}")
}
