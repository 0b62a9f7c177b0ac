//! Gives a restarted container its previous addresses, by telling `host-local` which container a
//! new endpoint belongs to.
//!
//! Since version 29, Docker names the container in its address request. Older versions pass only a
//! MAC, which identifies the container only if the user has chosen that MAC. In the remaining
//! cases, [`starting`](crate::starting) asks Docker's API, which doesn't respond at boot. If several
//! containers could be behind a request, it gets an address that nobody had: a client with an old
//! address must reach the same container or none.
//!
//! # Terms
//! - A *holder* is a key that identifies a container by its networks and its name.
//! - A *record* contains a holder's previous addresses. `host-local` stores the records.
//! - A *slot* contains previous addresses that an older driver stored without a container name.
//!   Nobody claims them, so they are handed out after the unused ones.

use std::collections::HashSet;
use std::net::IpAddr;

use cni::networks::Networks;
use ipam::{Memory, Record};
use netlink::Mac;

use super::endpoint::Endpoint;
use super::pools::Slot;
use super::protocol::AddressRequest;

const RUNTIME: &str = "docker";

/// The records that a new endpoint in a given network could take over, because their addresses are
/// not leased.
#[derive(Debug, Default)]
pub struct Vacancies {
    /// Each record with its container's name; most recently used first.
    named: Vec<(String, Record)>,
    /// The containers with a record in this network, vacant or not.
    known: HashSet<String>,
}

impl Vacancies {
    pub fn new(memory: &Memory, networks: &Networks, leased: &HashSet<IpAddr>) -> Self {
        let prefix = holder(networks, "");
        let mut vacancies = Self::default();
        for record in memory.records().iter().rev() {
            let Some(name) = record.holder.strip_prefix(&prefix) else {
                continue;
            };
            vacancies.known.insert(name.to_owned());
            if !record.addresses.iter().any(|it| leased.contains(it)) {
                vacancies.named.push((name.to_owned(), record.clone()));
            }
        }
        vacancies
    }

    /// Whether this container has had dynamic addresses in the network.
    pub fn knows(&self, name: &str) -> bool {
        self.known.contains(name)
    }

    /// The holder of the record with this MAC.
    pub fn with_mac(&self, mac: Mac) -> Option<String> {
        let mac = mac.to_string();
        let found = self.named.iter().find(|(_, record)| record.mac == mac);
        found.map(|(_, record)| record.holder.clone())
    }

    /// The containers that could be behind a request whose MAC matches no record, most recently used
    /// first. Containers with a user-chosen MAC are left out, because their MAC would have matched.
    /// A record has no address in the family of a static one.
    pub fn candidates(&self, request: &AddressRequest) -> Vec<String> {
        let in_family = |address: &IpAddr| address.is_ipv4() == request.pool.cidr.is_ipv4();
        let fits = |it: &Record| {
            !it.is_mac_fixed && it.addresses.iter().any(in_family) == request.address.is_none()
        };
        let named = self.named.iter().filter(|(_, record)| fits(record));
        named.map(|(name, _)| name.clone()).collect()
    }
}

pub fn holder(networks: &Networks, name: &str) -> String {
    ipam::holder(RUNTIME, networks, name)
}

/// The records of an endpoint's dynamic and static addresses.
pub fn records(endpoint: &Endpoint) -> impl Iterator<Item = Record> {
    let fixed = endpoint
        .requested()
        .into_iter()
        .map(Record::of_static_address);
    dynamic_record(endpoint).into_iter().chain(fixed)
}

/// `None` until the name of the endpoint's container is known.
fn dynamic_record(endpoint: &Endpoint) -> Option<Record> {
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

/// Converts a pool's slot to a record.
pub fn slot_record(pool: &str, slot: Slot) -> Option<Record> {
    Some(Record {
        holder: format!("{RUNTIME}-pool/{pool}/{}", slot.first()?),
        addresses: slot,
        ..Record::default()
    })
}
