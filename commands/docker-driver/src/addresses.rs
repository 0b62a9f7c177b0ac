//! Gives a restarted container its previous addresses, by telling `host-local` which container a
//! new endpoint belongs to.
//!
//! Since version 29, Docker names the container in its address request. Older versions pass only a
//! MAC, which identifies the container only if the user has chosen that MAC. In the remaining
//! cases, [`starting`](crate::starting) asks Docker's API. The API doesn't respond at boot, so the
//! driver then guesses the container, and corrects the stored data once it learns the name.
//!
//! # Terms
//! - A *holder* is a key that identifies a container by its networks and its name.
//! - A *record* contains a holder's previous addresses. `host-local` stores the records.
//! - A *slot* contains previous addresses that an older driver stored without a container name.

use std::collections::HashSet;
use std::net::IpAddr;

use cni::networks::Networks;
use ipam::{Memory, Record};
use netlink::Mac;

use super::endpoint::Endpoint;
use super::pools::Slot;
use super::protocol::PoolId;

const RUNTIME: &str = "docker";

/// The records that a new endpoint in a given network could take over, because their addresses are
/// not leased.
#[derive(Debug, Default)]
pub struct Vacancies {
    /// The records of known containers, each with the container's name; most recently used first.
    named: Vec<(String, Record)>,
    /// The holder of the pool's first free slot. That slot is used if no record in `named` matches.
    slot: Option<String>,
}

/// What is known about the container that a new endpoint belongs to. This determines whose previous
/// addresses the endpoint gets.
#[derive(Debug)]
pub enum Claim {
    Certain(String),
    /// The container is one of those named here, or any container if `None`. The endpoint gets the
    /// most recently used matching record in [`Vacancies`].
    Among(Option<Vec<String>>),
}

impl Vacancies {
    /// Collects the records of `pool` that contain no `leased` address. `networks` is `None` if the
    /// pool's network is unknown.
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

    /// The holder of the record with this MAC.
    pub fn with_mac(&self, mac: Mac) -> Option<String> {
        let mac = mac.to_string();
        let found = self.named.iter().find(|(_, record)| record.mac == mac);
        found.map(|(_, record)| record.holder.clone())
    }

    /// The names and records of the containers that could be behind a request whose MAC matches no
    /// record, most recently used first. Containers with a user-chosen MAC are left out, because
    /// their MAC would have matched.
    pub fn candidates(&self) -> impl Iterator<Item = (&str, &Record)> {
        let named = self.named.iter().filter(|(_, it)| !it.is_mac_fixed);
        named.map(|(name, record)| (name.as_str(), record))
    }

    /// Chooses the holder whose previous addresses the endpoint gets. Returns `None` if the
    /// endpoint should get new addresses.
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

/// Converts a pool's slot to a record, which is kept until a container takes over its addresses.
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
