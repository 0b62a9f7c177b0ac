//! The `direct_access` guard. Outsiders, including containers on other drivers' networks, can only
//! reach a pod's published ports.

use std::ops::Deref;

use netlink::nft::{Expr, Hook, IpFamily, Op};
use node_api::Guard;
use node_api::config::Config;
use node_api::names::{DEVICE, TUNNEL};

use super::rules::FirewallRules;
use super::{Firewall, Node, PEERS};

pub(super) const FORWARD: &str = "forward";
/// The chain for packets that may be entering the pod ranges from outside.
const ENTERING: &str = "entering";
/// The chain for entering packets that no rule has admitted.
const OUTSIDERS: &str = "outsiders";
pub(super) const CHAINS: [(&str, Option<Hook>); 3] = [
    (OUTSIDERS, None),
    (ENTERING, None),
    (FORWARD, Some(Hook::FORWARD)),
];

impl Firewall {
    /// If no cluster CIDRs are configured, also admits the pod CIDRs of `nodes`. On a direct path,
    /// nothing else would distinguish their pods from outsiders. This is skipped if all pod traffic
    /// is masqueraded, because the packets then come from the peers' own addresses.
    pub fn admitting_pods_of(
        mut self,
        nodes: impl Iterator<Item = impl Deref<Target = Node>>,
        config: &Config,
    ) -> Self {
        let is_masqueraded = config.masquerade && config.masquerade_exclude.is_empty();
        match &mut self.admitted_networks {
            Some(admitted) if self.cluster_cidrs.is_empty() && !is_masqueraded => {
                admitted.extend(nodes.flat_map(|node| node.pod_cidrs.clone()));
                self.with_rules_id()
            }
            _ => self,
        }
    }

    pub(super) fn add_access_guard(&self, rules: &mut FirewallRules) {
        let Some(networks) = &self.admitted_networks else {
            return;
        };
        let mut admitted = vec![
            Expr::ct_state_established_related(),
            Expr::ct_status_dnat(),
            // The source check decides which addresses a pod may use.
            Expr::input_interface(&self.bridge, Op::Equal),
            // On a direct path, a peer sends from its underlay address, unless
            // `Config::has_overlay_source` is true on that peer.
            Expr::source_in_set(IpFamily::Ipv4, PEERS.0),
            Expr::source_in_set(IpFamily::Ipv6, PEERS.1),
        ];
        if self.cluster_cidrs.is_empty() {
            // Only peers can send through the overlay.
            admitted.extend([DEVICE, TUNNEL].map(|it| Expr::input_interface_prefix(it, Op::Equal)));
        }
        let sources = networks.iter().chain(self.pod_ranges());
        admitted.extend(sources.map(|network| Expr::source(*network, Op::Equal)));
        for packets in admitted {
            rules.add(ENTERING, packets, Expr::accept());
        }
        for &range in self.pod_ranges() {
            rules.add(FORWARD, Expr::may_enter(range), Expr::goto(ENTERING));
            rules.add(
                ENTERING,
                Expr::destination(range, Op::Equal),
                Expr::goto(OUTSIDERS),
            );
        }
        // With br_netfilter, this hook also sees frames from guests on the host's bridges, and
        // those guests may be nodes themselves. If a packet stays on the uplink's segment, it is up
        // to the peer to filter it.
        let to_direct_peer = Expr::output_interface(&self.uplink, Op::Equal)
            .then(Expr::input_interface(&self.uplink, Op::NotEqual));
        for to_pods in [
            Expr::output_interface(&self.bridge, Op::Equal),
            Expr::output_interface_prefix(DEVICE, Op::Equal),
            Expr::output_interface_prefix(TUNNEL, Op::Equal),
            to_direct_peer,
        ] {
            rules.drop(OUTSIDERS, to_pods, Guard::DirectAccess);
        }
    }
}
