//! Encodes containers' networks as records in the name table. These records have syntactically
//! valid names, because peers reject a table that contains an invalid one.
//!
//! | name of the record | meaning for its address |
//! |---|---|
//! | `-.shop.-attached` | its interface is in the network `shop` |
//! | `-.shop.-sibling` | another interface of its container is in `shop` |
//! | `-.shop.-internal` | the network `shop` is internal |
//! | `-.shop.53_udp.-ports.-name` | its interface's port list for `shop` includes 53/udp |
//!
//! A container that is only in the default network has none of these records.
//!
//! The `-.` prefix is `ESSENTIAL`, which gives these records priority over names when a table is
//! full.

use std::collections::BTreeMap;
use std::net::IpAddr;

use base::PortList;
use cni::networks::{Access, Networks};
use ipam::LeaseDetails;
use itertools::Itertools;
use names::{ESSENTIAL, Record};

const ATTACHED: &str = "-attached";
const SIBLING: &str = "-sibling";
const INTERNAL: &str = "-internal";
const PORTS_SUFFIX: &str = ".-ports.-name";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resident {
    /// The networks that the address's interface is attached to, with their port lists. The
    /// address's names resolve in these networks.
    pub attached: Networks,
    /// The networks of all the container's interfaces. A packet's source address doesn't show which
    /// of them the sender means.
    pub networks: Networks,
}

pub type Residents = BTreeMap<IpAddr, Resident>;

/// What one record says about its address.
pub(super) struct NetworkRecord<'a> {
    network: &'a str,
    /// [`ATTACHED`], [`SIBLING`], [`INTERNAL`], or a port range followed by [`PORTS_SUFFIX`].
    kind: &'a str,
}

/// The residents among these leases. The leases of one container share their networks.
pub(super) fn of_leases(leases: &BTreeMap<IpAddr, LeaseDetails>) -> Residents {
    let by_container = leases
        .iter()
        .into_group_map_by(|(_, details)| &details.container);
    let mut residents = Residents::new();
    for container_leases in by_container.into_values() {
        let networks: Networks = container_leases
            .iter()
            .flat_map(|(_, details)| details.networks.iter())
            .collect();
        if networks.are_default() {
            continue;
        }
        for (address, details) in container_leases {
            // The access comes from `networks`: a network is internal if any lease of the container
            // says so.
            let attached = networks
                .iter()
                .filter(|(name, _)| details.networks.contains(name))
                .collect::<Networks>()
                .with_ports(|name| details.networks.ports(name).cloned());
            let resident = Resident {
                attached,
                networks: networks.clone(),
            };
            residents.insert(*address, resident);
        }
    }
    residents
}

/// The names of a resident's records.
pub(super) fn encode(resident: &Resident) -> Vec<String> {
    let mut names = Vec::new();
    for (network, access) in resident.networks.iter() {
        let kind = if resident.attached.contains(network) {
            ATTACHED
        } else {
            SIBLING
        };
        names.push(format!("{ESSENTIAL}{network}.{kind}"));
        if access == Access::Internal {
            names.push(format!("{ESSENTIAL}{network}.{INTERNAL}"));
        }
        let ports = resident.attached.ports(network);
        for range in ports.into_iter().flat_map(PortList::ranges) {
            let label = range.to_string().replace('/', "_");
            names.push(format!("{ESSENTIAL}{network}.{label}{PORTS_SUFFIX}"));
        }
    }
    names
}

/// The residents that these records describe. Records of other kinds, such as names, are ignored.
pub fn decode<'a>(records: impl Iterator<Item = Record<'a>>) -> Residents {
    let by_address = records
        .filter_map(|record| Some((record.address, parse(record.name)?)))
        .into_group_map();
    by_address
        .into_iter()
        .map(|(address, records)| (address, decode_resident(&records)))
        .collect()
}

/// The resident that the records of one address describe.
fn decode_resident(records: &[NetworkRecord]) -> Resident {
    // `Networks` marks a network as internal if any of its entries is.
    let networks: Networks = records
        .iter()
        .map(|record| (record.network, Access::of_flag(record.kind == INTERNAL)))
        .collect();
    let is_attached = |network: &str| {
        records
            .iter()
            .any(|record| record.network == network && record.kind == ATTACHED)
    };
    let ports_of = |network: &str| {
        let own = records.iter().filter(|record| record.network == network);
        let labels = own.filter_map(|record| record.kind.strip_suffix(PORTS_SUFFIX));
        let items: Vec<String> = labels.map(|label| label.replace('_', "/")).collect();
        // This node doesn't enforce a peer's port list, so an invalid one can be ignored.
        let list = PortList::parse(items.iter().map(String::as_str)).ok();
        list.filter(|_| !items.is_empty())
    };
    let attached = networks
        .iter()
        .filter(|(network, _)| is_attached(network))
        .collect::<Networks>()
        .with_ports(ports_of);
    Resident { attached, networks }
}

/// Parses the name of a record. Returns `None` unless the name has one of the forms listed at the
/// top of this file.
pub(super) fn parse(name: &str) -> Option<NetworkRecord<'_>> {
    let (network, kind) = name.strip_prefix(ESSENTIAL)?.split_once('.')?;
    let is_known_kind =
        [ATTACHED, SIBLING, INTERNAL].contains(&kind) || kind.ends_with(PORTS_SUFFIX);
    is_known_kind.then_some(NetworkRecord { network, kind })
}
