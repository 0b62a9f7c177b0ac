//! Keeps the VXLAN packets for pinned peers inside the VPNs, until the daemon notices a lost route.
//!
//! Each pinned FDB entry names its VPN too, which also holds while this table is missing. This chain
//! covers the rest: IPv6, for which the kernel doesn't enforce that link, and multicast.
//!
//! If `underlay` names the VPN, the chain also drops the host's own packets for cluster addresses of
//! no known node, which the `default_route` guard would let follow the default route.

use netlink::nft::{Expr, Handle, Hook, IpFamily, Op};
use node_host::tables::TABLE;

use super::Firewall;
use super::rules::FirewallRules;
use crate::nft::AddressSet;

pub const VPN_ONLY: &str = "vpn-only";
/// Runs after all rules that can change a packet's route.
pub(super) const CHAINS: [(&str, Option<Hook>); 1] = [(VPN_ONLY, Some(Hook::LAST_POSTROUTING))];
/// Holds [`Firewall::pinned`]. Only a node with pinned peers has this set.
pub(super) const PINNED: AddressSet = AddressSet("pinned4", "pinned6");

/// The number of packets that the chain has dropped since the table was written.
pub fn vpn_only_drops(nft: &mut Handle) -> netlink::Result<u64> {
    let rules = nft.rule_handles(TABLE, VPN_ONLY)?;
    Ok(rules.iter().map(|rule| rule.packets).sum())
}

impl Firewall {
    pub(super) fn add_vpn_only(&self, rules: &mut FirewallRules) {
        for vpn in &self.vpns {
            rules.add(
                VPN_ONLY,
                Expr::output_interface(vpn, Op::Equal),
                Expr::accept(),
            );
        }
        for family in IpFamily::ALL.into_iter().filter(|_| !self.vpns.is_empty()) {
            let to_pinned = self
                .vxlan()
                .then(Expr::destination_in_set(family, PINNED.name(family)));
            rules.add_for_port(
                VPN_ONLY,
                self.vxlan_port,
                to_pinned.counted(),
                Expr::drop_packet(),
            );
        }
        if self.is_confined {
            self.confine_host(rules);
        }
    }

    fn confine_host(&self, rules: &mut FirewallRules) {
        for (name, exit) in &self.exits.0 {
            for &destination in &exit.exceptions {
                let routed = Expr::destination(destination, Op::Equal)
                    .then(Expr::output_interface(name, Op::Equal));
                rules.add(VPN_ONLY, routed, Expr::accept());
            }
        }
        // A site whose addresses overlap the cluster's may connect to the host.
        rules.add(VPN_ONLY, Expr::ct_direction_reply(), Expr::accept());
        for packets in self.leaving() {
            rules.add(
                VPN_ONLY,
                packets.then(Expr::source_is_local(Op::Equal)).counted(),
                Expr::drop_packet(),
            );
        }
    }
}
