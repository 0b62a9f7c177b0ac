//! The replication peers, keyed by the address of their VXLAN device.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use node_api::{Node, same_family};

use crate::membership::{Membership, PeerLiveness};
use crate::overlay::OverlayReport;

/// A node with which this one exchanges tables.
#[derive(Debug)]
pub(super) struct NamePeer {
    pub node: Arc<Node>,
    /// False if membership reports the node as down.
    pub is_up: bool,
    /// Whether the overlay has a route to the node. Without one, datagrams would take the default
    /// route, unencrypted.
    pub is_routed: bool,
}

/// The peers by address. `None` until membership has reported and this node has its addresses.
pub(super) fn peers(
    membership: &Membership,
    report: &OverlayReport,
) -> Option<BTreeMap<IpAddr, NamePeer>> {
    let own_cidrs = report.programmed_cidrs.as_ref()?;
    if !membership.is_known || own_cidrs.is_empty() {
        return None;
    }
    let mut peers = BTreeMap::new();
    for node in &membership.nodes {
        let Some(address) = peer_address(node, own_cidrs) else {
            continue;
        };
        let paths = report.peers.get(node.name.as_str());
        let is_routed =
            paths.is_some_and(|paths| paths.cidrs().any(|cidr| cidr.network() == address));
        let is_up = membership.states.get(&node.name) != Some(&PeerLiveness::Down);
        // If two nodes claim the same CIDR, the one to which the overlay routes it wins.
        if is_routed || !peers.contains_key(&address) {
            let peer = NamePeer {
                node: Arc::clone(node),
                is_up,
                is_routed,
            };
            peers.insert(address, peer);
        }
    }
    Some(peers)
}

/// The address of a node's VXLAN device in the first address family that both nodes have, IPv4
/// before IPv6. A CIDR that this node owns itself does not count.
fn peer_address(node: &Node, own_cidrs: &[IpNetwork]) -> Option<IpAddr> {
    node.pod_cidrs
        .iter()
        .filter(|cidr| !own_cidrs.contains(cidr))
        .filter(|cidr| same_family(own_cidrs, **cidr).is_some())
        .map(IpNetwork::network)
        .min()
}
