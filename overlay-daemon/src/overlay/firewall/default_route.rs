//! The `default_route` guard. If the route to a pod's node or bridge is missing, packets for that
//! pod must not follow the default route out of the cluster.
//!
//! We filter in the forward hook, because the alternatives do harm. An unreachable route for the
//! cluster CIDR would cut the host off from a site that overlaps it, a routing rule would slow down
//! all of the host's lookups, and a NAT chain misses established connections.

use ipnetwork::IpNetwork;
use netlink::nft::{Expr, Hook, IpFamily, Op};
use node_api::Guard;
use node_api::names::{DEVICE, TUNNEL};

use super::direct_access::FORWARD;
use super::rules::FirewallRules;
use super::{Firewall, PEERS};

/// The chain for the packets that [`Firewall::leaving`] matches.
const LEAVING: &str = "leaving";
pub(super) const CHAINS: [(&str, Option<Hook>); 1] = [(LEAVING, None)];

impl Firewall {
    /// Adds the guard's rules. Call this before adding the `direct_access` guard, whose accept
    /// rules in the same base chain would otherwise bypass ours.
    pub(super) fn add_default_route_guard(&self, rules: &mut FirewallRules) {
        if self.exits.0.is_empty() {
            return;
        }
        for packets in self.leaving() {
            rules.add(FORWARD, packets, Expr::jump(LEAVING));
        }
        for (name, exit) in &self.exits.0 {
            let through_exit = || Expr::output_interface(name, Op::Equal);
            for &destination in &exit.exceptions {
                let routed = Expr::destination(destination, Op::Equal).then(through_exit());
                rules.add(LEAVING, routed, Expr::return_from_chain());
            }
            // If the exit is a bridge, br_netfilter also passes frames to this hook that are merely
            // bridged between its ports. Let those frames pass. They use no gateway, so we
            // recognise them by a next hop inside the cluster CIDRs.
            for &range in self.cluster_cidrs.iter().filter(|_| exit.is_bridge) {
                let bridged = through_exit().then(Expr::next_hop_in(range));
                rules.add(LEAVING, bridged, Expr::return_from_chain());
            }
        }
        // Only drop the cluster's own traffic, because the host may be a router to a site whose
        // addresses overlap the cluster CIDRs.
        let mut of_cluster = vec![
            Expr::input_interface(&self.bridge, Op::Equal),
            Expr::input_interface_prefix(DEVICE, Op::Equal),
            Expr::input_interface_prefix(TUNNEL, Op::Equal),
            // Connections to published ports and Services.
            Expr::ct_status_dnat(),
        ];
        let from_pods = |range: &IpNetwork| Expr::source(*range, Op::Equal);
        of_cluster.extend(self.cluster_cidrs.iter().map(from_pods));
        for packets in of_cluster {
            // Drop probes without reporting them: it is normal for peers to probe a new node before
            // that node has configured its overlay addresses.
            let probes = packets
                .clone()
                .then(Expr::udp_destination_port(self.probe_port));
            rules.add(LEAVING, probes, Expr::drop_packet());
            rules.drop(LEAVING, packets, Guard::DefaultRoute);
        }
    }

    /// Exempts connections that leave the cluster through an exit from the source NAT in `chain`.
    /// The host can then reach an overlapping site from its own address.
    ///
    /// Does nothing if traffic is confined to a VPN. In that case `vpn_only` must drop these
    /// connections, and it recognises them by their translated source address.
    pub(super) fn skip_leaving(&self, rules: &mut FirewallRules, chain: &'static str) {
        if self.confinement.is_some() {
            return;
        }
        for packets in self.leaving() {
            rules.add(chain, packets, Expr::return_from_chain());
        }
    }

    /// Matches packets that are addressed to the cluster CIDRs but leave through an exit. Packets
    /// whose next hop is a peer, as on a direct path, don't match.
    fn leaving(&self) -> Vec<Expr> {
        let mut packets = Vec::new();
        for &range in &self.cluster_cidrs {
            let family = IpFamily::of(range.ip());
            let peers = PEERS.name(family);
            for name in self.exits.0.keys() {
                // `may_go_to` doesn't check the address family. The next hop match does, so the
                // rule as a whole is exact.
                let to_stranger = Expr::may_go_to(range)
                    .then(Expr::output_interface(name, Op::Equal))
                    .then(Expr::next_hop_missing_in_set(family, peers));
                packets.push(to_stranger);
            }
        }
        packets
    }
}
