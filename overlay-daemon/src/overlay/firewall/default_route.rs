//! The rules of the `default_route` guard. Pods' packets for cluster addresses that belong to no
//! known node must not follow the default route out of the cluster. For known nodes, the routes in
//! `subnet_routes` see to that.
//!
//! We filter in the forward hook, because the alternatives do harm. An unreachable route for the
//! cluster CIDR would cut the host off from a site that overlaps it, a routing rule would slow down
//! all of the host's lookups, and a NAT chain misses established connections.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use netlink::nft::{
    Concatenation, DynamicSet, Expr, Handle, Hook, IpFamily, KeyPart, Op, Transaction, Type,
};
use node_api::Guard;
use node_api::names::{DEVICE, TUNNEL};
use node_host::tables::TABLE;

use super::direct_access::FORWARD;
use super::rules::FirewallRules;
use super::{Firewall, PEERS};
use crate::nft::AddressSet;

/// The chain for the packets that [`Firewall::leaving`] matches.
const LEAVING: &str = "leaving";
/// The chain for those of them that are the cluster's own.
const STRAYING: &str = "straying";
pub(super) const CHAINS: [(&str, Option<Hook>); 2] = [(STRAYING, None), (LEAVING, None)];

/// The addresses to which the guard has dropped replies. Somebody has connected from such an
/// address, so it is in use outside the cluster.
pub(super) const UNANSWERED: AddressSet = AddressSet("unanswered4", "unanswered6");
/// How long an address stays in that set after the last reply.
pub const UNANSWERED_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const MAX_UNANSWERED: u32 = 1024;

/// The clients to which the guard has dropped replies within [`UNANSWERED_TIMEOUT`].
pub fn unanswered_clients(nft: &mut Handle) -> netlink::Result<BTreeSet<IpAddr>> {
    UNANSWERED.read(nft, TABLE)
}

impl Firewall {
    pub(super) fn add_unanswered_sets(&self, transaction: &mut Transaction) {
        if self.exits.0.is_empty() {
            return;
        }
        for family in IpFamily::ALL {
            transaction.add_dynamic_set(&DynamicSet {
                name: UNANSWERED.name(family),
                key: Type::address(family),
                size: MAX_UNANSWERED,
                timeout: Some(UNANSWERED_TIMEOUT),
            });
        }
    }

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
        for packets in self.of_cluster() {
            rules.add(LEAVING, packets, Expr::goto(STRAYING));
        }
        // A Service can send any client to a pod of an unknown node. Other destination NAT belongs
        // to other programs, or leads to this node's own pods.
        if self.may_have_service_proxy {
            rules.add(
                LEAVING,
                Expr::ct_direction_reply(),
                Expr::return_from_chain(),
            );
            rules.add(LEAVING, Expr::ct_status_dnat(), Expr::goto(STRAYING));
        }

        // Drop probes without reporting them: it is normal for peers to probe a new node before
        // that node has configured its overlay addresses.
        let probes = Expr::udp_destination_port(self.probe_port);
        rules.add(STRAYING, probes, Expr::drop_packet());
        for family in IpFamily::ALL {
            let client = Concatenation::new(family, &[KeyPart::Destination]);
            let record = client.record(UNANSWERED.name(family), &[], UNANSWERED_TIMEOUT);
            // Skip established connections: their clients are the pods of a node that has left.
            let first_replies = Expr::ct_direction_reply().then(Expr::ct_status_unassured());
            rules.add(STRAYING, first_replies, record);
        }
        rules.drop(STRAYING, Expr::default(), Guard::DefaultRoute);
    }

    /// Matches the packets of this node's pods and of its peers. The host may also forward packets
    /// of other containers, or be a router to a site whose addresses overlap the cluster CIDRs.
    fn of_cluster(&self) -> Vec<Expr> {
        let mut packets = vec![
            Expr::input_interface(&self.bridge, Op::Equal),
            Expr::input_interface_prefix(DEVICE, Op::Equal),
            Expr::input_interface_prefix(TUNNEL, Op::Equal),
        ];
        // A peer on a direct path can learn this node's subnet before this node does.
        for &range in &self.cluster_cidrs {
            let from_pods = self.on_uplink().then(Expr::source(range, Op::Equal));
            packets.push(from_pods.then(Expr::ct_status_without_dnat()));
        }
        packets
    }

    /// Exempts connections that leave the cluster through an exit from the source NAT in `chain`.
    /// The host can then reach an overlapping site from its own address.
    pub(super) fn skip_leaving(&self, rules: &mut FirewallRules, chain: &'static str) {
        for packets in self.leaving() {
            rules.add(chain, packets, Expr::return_from_chain());
        }
    }

    /// Matches packets that are addressed to the cluster CIDRs but leave through an exit. Packets
    /// whose next hop is a peer, as on a direct path, don't match.
    pub(super) fn leaving(&self) -> Vec<Expr> {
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
