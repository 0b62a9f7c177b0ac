//! What the other features need to know about nodes behind NAT.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use base::IpFamily;
use gossip::NodeId;
use gossip::transit::is_private;
use itertools::Itertools;
use serde::{Deserialize, Serialize};

/// The nodes that have [transit addresses](gossip::transit).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Transit {
    pub own: TransitNode,
    /// The peers by name.
    pub peers: BTreeMap<String, TransitNode>,
    /// The names of the electors or control-plane Nodes that can act as relays. A node cannot relay
    /// if it is hidden or doesn't run WireGuard.
    pub relays: BTreeMap<NodeId, String>,
    /// The nodes whose underlay has only one address family.
    pub only_family: BTreeMap<NodeId, IpFamily>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TransitNode {
    pub id: NodeId,
    pub is_hidden: bool,
}

/// On Kubernetes: the peers that only a tunnel reaches at their own addresses. Empty unless a Node
/// is hidden.
///
/// Unlike with gossip, a hidden peer keeps its private addresses in [`node_api::Node::endpoints`].
/// It may be in this node's LAN, and may run a release without relays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodesBehindNat {
    /// The names of the hidden peers, also of those that [`Transit`] lacks.
    pub hidden: BTreeSet<String>,
    /// The own addresses of the peers that are dialed at their ExternalIPs, by name.
    pub inner_addresses: BTreeMap<String, Vec<IpAddr>>,
}

impl Transit {
    /// The relays that can reach both this node and the peer, in the order in which they are tried.
    /// Both nodes compute the same order, but the order varies from pair to pair.
    pub fn relays_to(&self, peer: NodeId) -> Vec<NodeId> {
        let others = self
            .relays
            .keys()
            .copied()
            .filter(|relay| ![self.own.id, peer].contains(relay))
            .filter(|relay| {
                self.share_family(*relay, self.own.id) && self.share_family(*relay, peer)
            });
        // The product is a cheap hash of the relay and the pair. XOR gives both nodes the same
        // factor.
        others
            .sorted_by_key(|relay| relay.0.wrapping_mul(self.own.id.0 ^ peer.0))
            .collect()
    }

    /// Whether two nodes have an underlay address of the same family, without which they have no
    /// direct path.
    pub fn share_family(&self, a: NodeId, b: NodeId) -> bool {
        let families = self.only_family.get(&a).zip(self.only_family.get(&b));
        families.is_none_or(|(a, b)| a == b)
    }

    /// Whether neither this node nor the peer can dial the other one.
    pub fn are_both_hidden(&self, peer: TransitNode) -> bool {
        self.own.is_hidden && peer.is_hidden
    }
}

/// The underlay addresses of a node in another site: its public address, and a global one of the
/// other family.
pub(super) fn from_other_site(endpoints: &[IpAddr], public: IpAddr) -> Vec<IpAddr> {
    let global = endpoints
        .iter()
        .copied()
        .filter(|ip| ip.is_ipv4() != public.is_ipv4() && !is_private(*ip));
    global.chain([public]).sorted().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relay_must_share_an_address_family_with_each_end() {
        use IpFamily::{Ipv4, Ipv6};
        let [own, peer, ipv4, ipv6, both] = [0, 1, 2, 3, 4].map(NodeId);
        let transit = Transit {
            relays: [ipv4, ipv6, both].map(|id| (id, String::new())).into(),
            only_family: [(own, Ipv4), (peer, Ipv6), (ipv4, Ipv4), (ipv6, Ipv6)].into(),
            ..Transit::default()
        };
        assert!(!transit.share_family(own, peer));
        assert_eq!(transit.relays_to(peer), [both]);
    }
}
