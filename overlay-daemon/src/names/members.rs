//! The networks of containers, as records in the table of names. They have valid names, so nodes of 0.1.0 accept such a table.
//!
//! | name of the record | meaning for its address |
//! |---|---|
//! | `-.shop.-attached` | its interface is in the network `shop` |
//! | `-.shop.-sibling` | another interface of its container is |
//! | `-.shop.-internal` | that network is internal |
//!
//! A container that is only in the default network has no such record.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cni::networks::{Access, Networks};
use ipam::LeaseDetails;
use itertools::Itertools;
use names::{ESSENTIAL, Record};

const ATTACHED: &str = "-attached";
const SIBLING: &str = "-sibling";
const INTERNAL: &str = "-internal";

/// An address of a container that has another network than the default one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The networks of its interface, in which its names resolve.
    pub attached: Networks,
    /// Those of all interfaces of the container. The source of a packet does not tell which of them its sender means.
    pub networks: Networks,
}

pub type Members = BTreeMap<IpAddr, Member>;

pub(super) fn of_leases(leases: &BTreeMap<IpAddr, LeaseDetails>) -> Members {
    let mut members = Members::new();
    for interfaces in leases
        .iter()
        .into_group_map_by(|(_, details)| &details.container)
        .into_values()
    {
        let networks: Networks = interfaces
            .iter()
            .flat_map(|(_, details)| details.networks.iter())
            .collect();
        for (address, details) in interfaces.into_iter().filter(|_| !networks.are_default()) {
            let attached = networks
                .iter()
                .filter(|(name, _)| details.networks.contains(name))
                .collect();
            members.insert(
                *address,
                Member {
                    attached,
                    networks: networks.clone(),
                },
            );
        }
    }
    members
}

/// The names of a member's records.
pub(super) fn encode(member: &Member) -> impl Iterator<Item = String> {
    member.networks.iter().flat_map(|(name, access)| {
        let kind = if member.attached.contains(name) {
            ATTACHED
        } else {
            SIBLING
        };
        let kinds = [kind]
            .into_iter()
            .chain((access == Access::Internal).then_some(INTERNAL));
        kinds.map(move |kind| format!("{ESSENTIAL}{name}.{kind}"))
    })
}

/// Ignores the records of other kinds.
pub fn decode<'a>(records: impl Iterator<Item = Record<'a>>) -> Members {
    let facts = records.filter_map(|record| Some((record.address, parse(record.name)?)));
    let members = facts.into_group_map().into_iter().map(|(address, facts)| {
        let networks: Networks = facts
            .iter()
            .map(|&(name, kind)| (name, Access::of_flag(kind == INTERNAL)))
            .collect();
        let attached = networks
            .iter()
            .filter(|(name, _)| facts.contains(&(name, ATTACHED)))
            .collect();
        (address, Member { attached, networks })
    });
    members.collect()
}

/// The network and the kind of such a record.
pub(super) fn parse(name: &str) -> Option<(&str, &str)> {
    let (network, kind) = name.strip_prefix(ESSENTIAL)?.split_once('.')?;
    [ATTACHED, SIBLING, INTERNAL]
        .contains(&kind)
        .then_some((network, kind))
}
