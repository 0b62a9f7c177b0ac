//! The pod CIDRs of peers in this node's segment that are reached through VXLAN until their direct path works again. One of two nodes
//! is the first to return to that path, so the guard `uplink_source` accepts these sources as it does those of direct peers.

use std::collections::BTreeSet;

use ipnetwork::IpNetwork;
use netlink::nft::{Chain, Expr, NetworkSet, Transaction};

pub(super) const CHAIN: &str = "detoured";
const SETS: [NetworkSet; 2] = [
    NetworkSet {
        name: "detoured4",
        is_ipv4: true,
    },
    NetworkSet {
        name: "detoured6",
        is_ipv4: false,
    },
];

/// Adds the chain and its sets to a new table.
pub(super) fn add(transaction: &mut Transaction, cidrs: &BTreeSet<IpNetwork>) {
    transaction.add_chain(&Chain {
        name: CHAIN,
        hook: None,
    });
    fill(transaction, cidrs);
}

pub(super) fn replace(transaction: &mut Transaction, cidrs: &BTreeSet<IpNetwork>) {
    transaction.flush_chain(CHAIN);
    for set in SETS {
        transaction.delete_set(set.name);
    }
    fill(transaction, cidrs);
}

fn fill(transaction: &mut Transaction, cidrs: &BTreeSet<IpNetwork>) {
    for (set, source_in) in SETS
        .iter()
        .zip([Expr::source_v4_in_set, Expr::source_v6_in_set])
    {
        let of_family = cidrs.iter().filter(|cidr| cidr.is_ipv4() == set.is_ipv4);
        transaction.add_network_set(set);
        transaction.add_networks(set.name, &of_family.copied().collect::<Vec<_>>());
        transaction.add_rule(CHAIN, source_in(set.name).then(Expr::accept()), None);
    }
}
