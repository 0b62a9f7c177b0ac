//! Marks the packets that pods send to an encrypted peer's underlay address, so that
//! [`node_routes`](crate::overlay::wireguard::node_routes) sends them through the tunnel.
//!
//! A route to that address in the main table would not work, because it would also divert packets
//! that must stay outside the tunnel:
//!
//! - WireGuard's own packets
//! - replies to a peer that has connected to a published port
//! - connections that were masqueraded before the two nodes started to encrypt
//!
//! The host's own packets are marked only for a hidden Kubernetes Node's kubelet and Services. A
//! neighbour in the host's LAN may have the same address, and stays reachable on other ports.

use base::Protocol;
use netlink::nft::{Expr, Hook, IpFamily, Op};
use node_api::names::{NODE_MARK, TUNNEL};

use super::Firewall;
use super::direct_access::FORWARD;
use super::rules::FirewallRules;
use super::sources::SOURCE_CHECK;
use crate::nft::AddressSet;

/// Holds [`Firewall::encrypted_nodes`]. Only a node with tunnels has this set.
pub(super) const ENCRYPTED: AddressSet = AddressSet("encrypted4", "encrypted6");
/// Holds [`Firewall::hidden_nodes`]. Only a Kubernetes node with relays has this set.
pub(super) const HIDDEN: AddressSet = AddressSet("hidden4", "hidden6");

const STEER: &str = "steer";
const TO_NODES: &str = "to-nodes";
const FROM_NODES: &str = "from-nodes";
const TUNNEL_ONLY: &str = "tunnel-only";
const FROM_HOST: &str = "from-host";
const KUBELET_PORT: u16 = 10250;
pub(super) const CHAINS: [(&str, Option<Hook>); 5] = [
    // This chain runs after destination NAT, too.
    (FROM_HOST, Some(Hook::RAW_REROUTE.shifted(220))),
    (TO_NODES, None),
    (FROM_NODES, None),
    (TUNNEL_ONLY, None),
    // This chain runs after destination NAT, because a Service may resolve to a `hostNetwork` pod,
    // whose address is a node's address.
    (STEER, Some(Hook::MANGLE_PREROUTING.shifted(60))),
];

impl Firewall {
    /// Adds the rules that mark the packets. Call this before adding the `direct_access` guard,
    /// whose accept rules in the same base chain would otherwise bypass ours.
    pub(super) fn add_node_marks(&self, rules: &mut FirewallRules) {
        if self.tunnel_port.is_none() || self.pod_cidrs.is_empty() {
            return;
        }
        let mark = || Expr::set_mark_bits(NODE_MARK);
        for &range in self.pod_ranges() {
            let family = IpFamily::of(range.ip());
            let to_pods = Expr::may_go_to(range).then(Expr::may_be_of(family));
            rules.add(STEER, to_pods, Expr::accept());
            rules.add(SOURCE_CHECK, Expr::may_enter(range), Expr::jump(FROM_NODES));
        }
        for &own in &self.pod_cidrs {
            let family = IpFamily::of(own.ip());
            let to_node = Expr::may_come_from(own)
                .then(Expr::destination_in_set(family, ENCRYPTED.name(family)))
                .then(Expr::input_interface(&self.bridge, Op::Equal));
            rules.add(STEER, to_node, Expr::goto(TO_NODES));
        }
        let marked = Expr::mark_has_any(NODE_MARK);
        rules.add(FORWARD, marked, Expr::jump(TUNNEL_ONLY));

        let published = Expr::ct_direction_reply().then(Expr::ct_status_dnat());
        rules.add(TO_NODES, published, Expr::accept());
        for family in self.pod_families() {
            let masqueraded = self
                .pod_cidrs_of(family)
                .map(Expr::ct_translated_source_outside)
                .fold(Expr::ct_status_snat(), Expr::then);
            rules.add(TO_NODES, masqueraded, Expr::accept());

            // Also mark packets that arrive through the tunnel from a peer's underlay address. A
            // strict reverse path filter, such as firewalld's, then finds the return route through
            // the tunnel.
            let from_node = Expr::source_in_set(family, ENCRYPTED.name(family))
                .then(Expr::input_interface_prefix(TUNNEL, Op::Equal));
            rules.add(FROM_NODES, from_node, mark());

            // Drop marked packets that are about to leave outside the tunnel. Unlike a reject
            // route, this still works after another program has deleted the routing rule.
            let astray = Expr::output_interface_prefix(TUNNEL, Op::NotEqual)
                .then(Expr::input_interface(&self.bridge, Op::Equal))
                .then(Expr::destination_in_set(family, ENCRYPTED.name(family)));
            rules.add(TUNNEL_ONLY, astray.counted(), Expr::drop_packet());
        }
        rules.add(TO_NODES, Expr::default(), mark());
        if self.may_have_hidden_nodes() {
            self.add_host_marks(rules);
        }
    }

    pub fn may_have_hidden_nodes(&self) -> bool {
        self.has_relays && self.may_have_service_proxy
    }

    fn add_host_marks(&self, rules: &mut FirewallRules) {
        rules.add(FROM_HOST, Expr::ct_direction_reply(), Expr::accept());
        let to_kubelet =
            Expr::destination_ports(Protocol::Tcp.number(), KUBELET_PORT, KUBELET_PORT);
        for family in IpFamily::ALL {
            for packets in [to_kubelet.clone(), Expr::ct_status_dnat()] {
                let to_hidden = Expr::destination_in_set(family, HIDDEN.name(family)).then(packets);
                // The routing rule for the host matches the whole mark. That removes kube-proxy's
                // request to masquerade, but `masquerade` translates these packets anyway.
                rules.add(
                    FROM_HOST,
                    to_hidden,
                    Expr::replace_mark_bits(u32::MAX, NODE_MARK),
                );
            }
        }
    }
}
