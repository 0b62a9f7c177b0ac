//! Exempts detoured peers from the `uplink_source` guard.
//!
//! A detoured peer is on this node's segment, but is reached through VXLAN until its direct path
//! works again. The peer may switch back before we do, so the guard has to accept its pod CIDRs on
//! the uplink, just as for a direct peer. A direct peer is exempted in the same way while its
//! traffic moves to or from WireGuard.

use std::collections::BTreeSet;

use ipnetwork::IpNetwork;
use netlink::nft::{Expr, IpFamily, Transaction};

pub(super) const CHAIN: &str = "detoured";

/// Adds the chain and its sets to a new table.
pub(super) fn add(transaction: &mut Transaction, cidrs: &BTreeSet<IpNetwork>) {
    transaction.add_regular_chain(CHAIN);
    fill(transaction, cidrs);
}

/// Replaces the content of the chain and its sets in an existing table.
pub(super) fn replace(transaction: &mut Transaction, cidrs: &BTreeSet<IpNetwork>) {
    transaction.flush_chain(CHAIN);
    for family in IpFamily::ALL {
        transaction.delete_set(set_name(family));
    }
    fill(transaction, cidrs);
}

/// Adds a set for each address family, and a rule that accepts its sources.
fn fill(transaction: &mut Transaction, cidrs: &BTreeSet<IpNetwork>) {
    for family in IpFamily::ALL {
        let set = set_name(family);
        let of_family = cidrs
            .iter()
            .filter(|cidr| IpFamily::of(cidr.ip()) == family);
        let networks: Vec<IpNetwork> = of_family.copied().collect();
        transaction.add_network_set(set, family);
        transaction.add_networks(set, &networks);
        transaction.add_rule(
            CHAIN,
            Expr::source_in_set(family, set).then(Expr::accept()),
            None,
        );
    }
}

fn set_name(family: IpFamily) -> &'static str {
    family.choose("detoured4", "detoured6")
}
