//! Which nodes can take part in multicast.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use node_api::same_family;

use crate::membership::Membership;
use crate::overlay::plan::Peers;

/// The peers that the overlay reaches.
#[derive(Debug, Default)]
pub(super) struct Reachable {
    /// The underlay address of each peer, by its address in the overlay.
    pub endpoints: BTreeMap<IpAddr, IpAddr>,
    /// The names of the peers without an underlay address of the device's family.
    pub other_family: Vec<String>,
}

impl Reachable {
    /// Classifies the peers, given this node's pod CIDRs and the multicast device's underlay
    /// address `local`. For overlay addresses, both nodes use the first family that their pod CIDRs
    /// share; peers that share none are skipped.
    pub fn new(peers: &Peers, own_cidrs: &[IpNetwork], local: IpAddr) -> Self {
        let mut reachable = Self::default();
        for (name, peer) in peers {
            let mut cidrs = peer.cidrs();
            let Some(cidr) = cidrs.find(|cidr| same_family(own_cidrs, **cidr).is_some()) else {
                continue;
            };
            let mut endpoints = peer.endpoint.into_iter().chain(peer.other_endpoint);
            match endpoints.find(|endpoint| endpoint.is_ipv4() == local.is_ipv4()) {
                Some(endpoint) => {
                    // A peer's VXLAN device has the first address of its pod CIDR.
                    reachable.endpoints.insert(cidr.network(), endpoint);
                }
                None => reachable.other_family.push(name.to_string()),
            }
        }
        reachable
    }
}

/// The underlay addresses of the nodes that may get unencrypted multicast. `None` until all nodes
/// are known.
pub(super) fn members(membership: &Membership) -> Option<BTreeSet<IpAddr>> {
    if !membership.is_settled {
        return None;
    }
    let nodes = membership.nodes.iter();
    // A node has WireGuard tunnel keys only if it encrypts.
    let unencrypted = nodes.filter(|node| node.tunnel_keys.is_none());
    let endpoints = unencrypted.flat_map(|node| node.endpoints.iter().copied());
    Some(endpoints.collect())
}
