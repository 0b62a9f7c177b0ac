//! Encodes containers' networks as records in the name table. These records have syntactically
//! valid names, because peers reject a table that contains an invalid one.
//!
//! | name of the record | meaning for its address |
//! |---|---|
//! | `-.shop.-attached` | its interface is in the network `shop` |
//! | `-.shop.-sibling` | another interface of its container is in `shop` |
//! | `-.shop.-internal` | the network `shop` is internal |
//! | `-.shop.53_udp.-ports.-name` | the node's port list for `shop` includes 53/udp |
//!
//! A container that is only in the default network has none of these records. Beyond [`MAX_REPEATED`] records, only one
//! address of a node has a network's whole port list. The others have its first item, which marks them as limited.
//!
//! The `-.` prefix is `ESSENTIAL`, which gives these records priority over names when a table is
//! full.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use base::PortList;
use cni::networks::{Access, Networks};
use ipam::LeaseDetails;
use itertools::Itertools;
use names::{ESSENTIAL, Origin, Record, Table};

const ATTACHED: &str = "-attached";
const SIBLING: &str = "-sibling";
const INTERNAL: &str = "-internal";
const PORTS_SUFFIX: &str = ".-ports.-name";
/// Release 0.7.0 shows the list that it finds at each address, so a small table repeats the lists.
const MAX_REPEATED: usize = 1024;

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

/// The ports to which a client may connect at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    Nothing,
    /// Those of all limited networks that the two containers share.
    ListedPorts,
    AllPorts,
}

impl Resident {
    pub fn reach(&self, server: &Self, is_limited: impl Fn(&str) -> bool) -> Reach {
        let common = server
            .attached
            .names()
            .filter(|it| self.networks.contains(it));
        let reach = |network| {
            if is_limited(network) {
                Reach::ListedPorts
            } else {
                Reach::AllPorts
            }
        };
        common.map(reach).max().unwrap_or(Reach::Nothing)
    }

    /// The networks in which both containers are, through any interface.
    pub fn shared_networks<'a>(&'a self, other: &'a Networks) -> impl Iterator<Item = &'a str> {
        self.networks.names().filter(|it| other.contains(it))
    }
}

/// The port lists of a node, from the residents in its table.
pub fn lists(residents: &Residents) -> BTreeMap<&str, &PortList> {
    let all = residents.values().flat_map(|it| it.attached.lists());
    // For each network, the longest list comes last and wins.
    all.sorted_by_key(|(_, list)| list.ranges().len()).collect()
}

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

/// Builds a node's table from its `names` and its residents. Also returns the number of records that
/// did not fit.
pub(super) fn table<'a>(
    names: &[Record],
    residents: impl Iterator<Item = (IpAddr, &'a Resident)> + Clone,
) -> (Table, usize) {
    let build = |has_whole_lists| {
        let encoded = encode(residents.clone(), has_whole_lists);
        let records = encoded.iter().map(|(name, address)| Record {
            name,
            address: *address,
            origin: Origin::Manual,
        });
        Table::new(records.chain(names.iter().copied()))
    };
    match build(true) {
        // Other nodes only display the lists, so names matter more.
        (_, 1..) => build(false),
        complete => complete,
    }
}

/// The name and the address of each record.
fn encode<'a>(
    residents: impl Iterator<Item = (IpAddr, &'a Resident)> + Clone,
    has_whole_lists: bool,
) -> Vec<(String, IpAddr)> {
    let lists = PortList::common(residents.clone().flat_map(|(_, it)| it.attached.lists()));
    let mut listed = BTreeSet::new();
    let mut records = Vec::new();
    for (address, resident) in residents {
        let is_small = records.len() < MAX_REPEATED;
        let mut add = |network: &str, kind: &str| {
            records.push((format!("{ESSENTIAL}{network}.{kind}"), address));
        };
        for (network, access) in resident.networks.iter() {
            let is_attached = resident.attached.contains(network);
            add(network, if is_attached { ATTACHED } else { SIBLING });
            if access == Access::Internal {
                add(network, INTERNAL);
            }
        }
        for (network, own) in resident.attached.lists() {
            // An empty list would have no records.
            let common = lists.get(network).filter(|it| !it.ranges().is_empty());
            let is_whole = has_whole_lists && (listed.insert(network) || is_small);
            let count = if is_whole { usize::MAX } else { 1 };
            for range in common.unwrap_or(own).ranges().iter().take(count) {
                let label = range.to_string().replace('/', "_");
                add(network, &format!("{label}{PORTS_SUFFIX}"));
            }
        }
    }
    records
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The table of 250 named containers, which are spread over networks with 32 ports each.
    fn crowded_table(networks: u8) -> (Table, usize) {
        let ports = (8001..8065).step_by(2).join(":");
        let residents = (0..250).map(|number| {
            let attached: Networks =
                format!("shop-production_backend-{}:{ports}", number % networks)
                    .parse()
                    .unwrap();
            let networks = attached.without_ports();
            (
                IpAddr::from([10, 32, 0, number]),
                Resident { attached, networks },
            )
        });
        let residents = Residents::from_iter(residents);
        let names = residents.keys().map(|&address| Record {
            name: "web",
            address,
            origin: Origin::Alias,
        });
        table(
            &Vec::from_iter(names),
            residents.iter().map(|(address, it)| (*address, it)),
        )
    }

    #[test]
    fn port_lists_leave_room_for_names() {
        let (table, excess) = crowded_table(1);
        assert_eq!(excess, 0);
        let residents = decode(table.records());
        assert!(
            residents
                .values()
                .all(|it| it.attached.lists().count() == 1)
        );
        assert_eq!(
            lists(&residents)["shop-production_backend-0"]
                .ranges()
                .len(),
            32
        );
        assert_eq!(crowded_table(250).1, 0);
    }
}
