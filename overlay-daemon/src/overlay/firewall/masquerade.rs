//! Source NAT for packets that leave the cluster, and for the host's own packets that enter the
//! overlay.

use netlink::nft::{Expr, Hook, Op};
use node_api::names::{DEVICE, TUNNEL};

use super::Firewall;
use super::rules::FirewallRules;

const SOURCE_NAT: &str = "source-nat";
pub(super) const CHAINS: [(&str, Option<Hook>); 1] =
    [(SOURCE_NAT, Some(Hook::LATE_SNAT_POSTROUTING))];

impl Firewall {
    pub(super) fn add_source_nat(&self, rules: &mut FirewallRules) {
        if !self.has_overlay_source && self.masqueraded_cidrs.is_empty() {
            return;
        }
        // Most connections are between pods, and no later rule translates them.
        for &range in &self.cluster_cidrs {
            let inside = Expr::source(range, Op::Equal).then(Expr::destination(range, Op::Equal));
            rules.add(SOURCE_NAT, inside, Expr::accept());
        }
        self.add_overlay_source(rules);
        self.add_masquerading(rules);
    }

    /// Rewrites the source of the host's connections to other nodes' pods to the VXLAN device's
    /// address. All cluster traffic then comes from the cluster's ranges, so firewalls only need to
    /// accept those.
    fn add_overlay_source(&self, rules: &mut FirewallRules) {
        if !self.has_overlay_source {
            return;
        }
        for &own in &self.pod_cidrs {
            for &range in self
                .cluster_cidrs
                .iter()
                .filter(|range| range.contains(own.ip()))
            {
                let of_host = Expr::source(range, Op::NotEqual)
                    .then(Expr::destination(range, Op::Equal))
                    .then(Expr::destination(own, Op::NotEqual))
                    .then(Expr::source_is_local(Op::Equal));
                rules.add(SOURCE_NAT, of_host, Expr::snat_to(own.network()));
            }
        }
    }

    /// Adds the rules for source NAT, unless masquerading is off or this node has no pod CIDR.
    fn add_masquerading(&self, rules: &mut FirewallRules) {
        if self.masqueraded_cidrs.is_empty() {
            return;
        }
        // Don't translate packets to transit addresses, which nodes use to reach each other through
        // relays. Their source address identifies the node.
        if let Some(transit) = self.transit() {
            rules.add(SOURCE_NAT, transit, Expr::return_from_chain());
        }
        // Masquerade packets that local processes send from the uplink's address to other nodes'
        // pods. They arrive through VXLAN, so a strict reverse path filter on the peer would drop
        // them, and WireGuard only accepts sources in the sender's pod CIDRs.
        for device in [DEVICE, TUNNEL] {
            for cidr in &self.cluster_cidrs {
                let hosts = Expr::output_interface_prefix(device, Op::Equal)
                    .then(Expr::source_is_local(Op::Equal))
                    .then(Expr::source(*cidr, Op::NotEqual));
                rules.add(SOURCE_NAT, hosts, Expr::masquerade());
            }
        }
        // A direct-path probe must keep its pod CIDR source, since its purpose is to check whether
        // the underlay passes such packets.
        rules.add(SOURCE_NAT, self.direct_test(), Expr::return_from_chain());
        self.skip_excluded(rules, SOURCE_NAT);
        for cidr in &self.masqueraded_cidrs {
            let pods = || Expr::source(*cidr, Op::Equal);
            // Pick another source port, or the replies would be mistaken for VXLAN packets.
            let vxlan_port = Expr::udp().then(Expr::source_port(self.vxlan_port, Op::Equal));
            let replaced = Expr::masquerade_randomly();
            rules.add(SOURCE_NAT, pods().then(vxlan_port), replaced);
            rules.add(SOURCE_NAT, pods(), Expr::masquerade());
        }
    }

    /// Adds rules that return from `chain` for destinations that are excluded from masquerading.
    pub(super) fn skip_excluded(&self, rules: &mut FirewallRules, chain: &'static str) {
        for network in &self.exclude {
            let excluded = Expr::destination(*network, Op::Equal);
            rules.add(chain, excluded, Expr::return_from_chain());
        }
    }
}
