//! Keeps the traffic between nodes inside the VPN that the setting `underlay` names.
//!
//! Without this chain, three kinds of packets would follow the default route unencrypted: packets
//! for a peer whose routes are gone, packets for this node's pods while the bridge doesn't exist,
//! and VXLAN packets after the VPN has withdrawn its routes. Unreachable routes would stop them
//! too, but would also block the host's other traffic to these ranges.

use netlink::nft::{Expr, Handle, Hook, Op};
use node_api::names::{DEVICE, TUNNEL};
use node_host::tables::TABLE;

use super::Firewall;
use super::rules::FirewallRules;

pub const VPN_ONLY: &str = "vpn-only";
/// Runs after source NAT, which gives the host's own connections to pods an address from its pod
/// CIDR.
pub(super) const CHAINS: [(&str, Option<Hook>); 1] = [(VPN_ONLY, Some(Hook::LAST_POSTROUTING))];

/// The number of packets that the chain has dropped since the table was written.
pub fn vpn_only_drops(nft: &mut Handle) -> netlink::Result<u64> {
    let rules = nft.rule_handles(TABLE, VPN_ONLY)?;
    Ok(rules.iter().map(|rule| rule.packets).sum())
}

impl Firewall {
    pub(super) fn add_vpn_only(&self, rules: &mut FirewallRules) {
        let Some(confinement) = &self.confinement else {
            return;
        };
        for permitted in [
            Expr::output_interface(&self.uplink, Op::Equal),
            Expr::output_interface(&self.bridge, Op::Equal),
            Expr::output_interface("lo", Op::Equal),
            Expr::output_interface_prefix(DEVICE, Op::Equal),
            Expr::output_interface_prefix(TUNNEL, Op::Equal),
        ] {
            rules.add(VPN_ONLY, permitted, Expr::accept());
        }
        for (interface, destination) in &confinement.exceptions {
            let routed = Expr::output_interface(interface, Op::Equal)
                .then(Expr::destination(*destination, Op::Equal));
            rules.add(VPN_ONLY, routed, Expr::accept());
        }
        for &range in &confinement.vpn_ranges {
            let to_member = self.vxlan().then(Expr::destination(range, Op::Equal));
            rules.add(VPN_ONLY, to_member.counted(), Expr::drop_packet());
        }
        for packets in self.between_pods() {
            rules.add(VPN_ONLY, packets.counted(), Expr::drop_packet());
        }
    }

    /// Matches packets from this node's pods to the cluster, and from other nodes to this node's
    /// pods.
    fn between_pods(&self) -> Vec<Expr> {
        let mut packets = Vec::new();
        for &range in &self.cluster_cidrs {
            let to_cluster = || Expr::destination(range, Op::Equal);
            // Peers can learn a new pod CIDR before this node does.
            for device in [DEVICE, TUNNEL] {
                packets.push(Expr::input_interface_prefix(device, Op::Equal).then(to_cluster()));
            }
            for &own in self.pod_cidrs.iter().filter(|own| range.contains(own.ip())) {
                packets.push(Expr::source(own, Op::Equal).then(to_cluster()));
                packets.push(Expr::destination(own, Op::Equal));
            }
        }
        packets
    }
}
