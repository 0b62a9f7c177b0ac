//! The peers of the replication, by the address of their VXLAN device.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use node_api::{Node, same_family};

use crate::membership::{Membership, PeerLiveness};
use crate::overlay::Report;

#[derive(Debug)]
pub(super) struct NamePeer {
    pub node: Arc<Node>,
    pub is_up: bool,
    /// Without a route of the overlay, datagrams would take the default route, unencrypted.
    pub is_routed: bool,
}

/// `None` until this node has its addresses. Two nodes use the first address family that both have.
pub(super) fn peers(
    membership: &Membership,
    report: &Report,
) -> Option<BTreeMap<IpAddr, NamePeer>> {
    let own = report.programmed_cidrs.as_ref();
    let own = own.filter(|own| membership.is_known && !own.is_empty())?;
    let mut peers = BTreeMap::new();
    for node in &membership.nodes {
        let cidrs = node.pod_cidrs.iter().filter(|cidr| !own.contains(cidr));
        let cidrs = cidrs.filter(|cidr| same_family(own, **cidr).is_some());
        let Some(address) = cidrs.map(IpNetwork::network).min() else {
            continue;
        };
        let paths = report.peers.get(node.name.as_str());
        let is_routed =
            paths.is_some_and(|paths| paths.cidrs().any(|cidr| cidr.network() == address));
        let is_up = membership.states.get(&node.name) != Some(&PeerLiveness::Down);
        // In a conflict, the overlay decides.
        if is_routed || !peers.contains_key(&address) {
            peers.insert(
                address,
                NamePeer {
                    node: Arc::clone(node),
                    is_up,
                    is_routed,
                },
            );
        }
    }
    Some(peers)
}
