//! Matches a port list with at most one lookup per protocol, so that its length costs nothing.
//!
//! A set is named after its content. So a changed list gets a new set, and networks with equal lists
//! share one.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::RangeInclusive;

use base::{PortList, Protocol};
use itertools::Itertools;
use netlink::nft::{Expr, Op, Transaction};

/// The allowed ports of each limited network, by network name.
pub(super) type Lists = BTreeMap<String, PortList>;

/// The part of a list that belongs to one protocol.
pub(super) struct Ports {
    pub protocol: Protocol,
    ranges: Vec<RangeInclusive<u16>>,
}

impl Ports {
    pub fn of_list(list: &PortList) -> Vec<Self> {
        let ranges = list.ranges().iter();
        Self::group(ranges.map(|it| (it.protocol, it.first..=it.last)))
    }

    /// `ranges` must be sorted.
    pub fn group(ranges: impl Iterator<Item = (Protocol, RangeInclusive<u16>)>) -> Vec<Self> {
        let groups = ranges.chunk_by(|(protocol, _)| *protocol);
        let ports = groups.into_iter().map(|(protocol, group)| Self {
            protocol,
            ranges: group.map(|(_, range)| range).collect(),
        });
        ports.collect()
    }

    pub fn as_destination(&self) -> Expr {
        let protocol = self.protocol.number();
        match &self.ranges[..] {
            [only] => Expr::destination_ports(protocol, *only.start(), *only.end()),
            _ => Expr::transport(protocol).then(Expr::destination_port_in_set(&self.set())),
        }
    }

    pub fn as_source(&self) -> Expr {
        Expr::transport(self.protocol.number()).then(match &self.ranges[..] {
            [only] => Expr::source_ports(only, Op::Equal),
            _ => Expr::source_port_in_set(&self.set()),
        })
    }

    fn set(&self) -> String {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&self.ranges);
        format!("ports-{hash:016x}")
    }
}

/// Adds the sets that only `new` needs, calls `change_rules`, and deletes those that only `old`
/// needs.
pub(super) fn update(
    transaction: &mut Transaction,
    old: &Lists,
    new: &Lists,
    change_rules: impl FnOnce(&mut Transaction),
) {
    let [old, new] = [old, new].map(sets);
    for (name, ports) in new.iter().filter(|(name, _)| !old.contains_key(*name)) {
        transaction.add_port_set(name, &ports.ranges);
    }
    change_rules(transaction);
    for name in old.keys().filter(|name| !new.contains_key(*name)) {
        transaction.delete_set(name);
    }
}

fn sets(lists: &Lists) -> BTreeMap<String, Ports> {
    let all = lists.values().flat_map(Ports::of_list);
    let long = all.filter(|ports| ports.ranges.len() > 1);
    long.map(|ports| (ports.set(), ports)).collect()
}
