//! Keeps the traffic between nodes inside the VPN that the setting `underlay` names.
//!
//! Two kinds of packets would follow the default route unencrypted: those for a peer whose routes
//! are gone, and VXLAN packets after the VPN has withdrawn its own routes. Unreachable routes would
//! stop them too, but also the host's other traffic to these ranges.

use netlink::nft::{Expr, Hook, Op};
use node_api::names::{DEVICE, TUNNEL};

use super::Firewall;
use super::rules::FirewallRules;

const VPN_ONLY: &str = "vpn-only";
/// After source NAT, which gives the host's own connections to pods an address of its pod CIDR.
pub(super) const CHAINS: [(&str, Option<Hook>); 1] = [(VPN_ONLY, Some(Hook::LAST_POSTROUTING))];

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
        for &own in &self.pod_cidrs {
            for &range in self
                .cluster_cidrs
                .iter()
                .filter(|range| range.contains(own.ip()))
            {
                let to_other_node = Expr::source(own, Op::Equal)
                    .then(Expr::destination(range, Op::Equal))
                    .then(Expr::destination(own, Op::NotEqual));
                rules.add(VPN_ONLY, to_other_node.counted(), Expr::drop_packet());
            }
        }
    }
}
