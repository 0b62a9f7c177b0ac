//! Source NAT for packets that leave the cluster, and for packets that enter the overlay with a
//! source that the peer would refuse.

use netlink::nft::{Expr, Hook, Op};
use node_api::names::{DEVICE, TUNNEL};

use super::Firewall;
use super::rules::FirewallRules;

const SOURCE_NAT: &str = "source-nat";
pub(super) const CHAINS: [(&str, Option<Hook>); 1] =
    [(SOURCE_NAT, Some(Hook::LATE_SNAT_POSTROUTING))];

impl Firewall {
    pub(super) fn add_source_nat(&self, rules: &mut FirewallRules) {
        let has_tunnels = self.tunnel_port.is_some() && !self.pod_cidrs.is_empty();
        if !self.has_overlay_source && self.masqueraded_cidrs.is_empty() && !has_tunnels {
            return;
        }
        // Most connections are between pods, and no later rule translates them.
        for &range in &self.cluster_cidrs {
            let inside = Expr::source(range, Op::Equal).then(Expr::destination(range, Op::Equal));
            rules.add(SOURCE_NAT, inside, Expr::accept());
        }
        self.add_overlay_source(rules);
        if has_tunnels {
            self.add_tunnel_sources(rules);
        }
        self.add_masquerading(rules);
    }

    /// Adds source NAT for connections that enter the tunnel. The new source is in this node's pod
    /// CIDR, which every peer accepts. This applies to connections from the host itself, DNATed
    /// connections, and connections from the networks in `direct_access`.
    ///
    /// Other forwarded connections keep their source, so that the peer refuses them. If they had
    /// this node's address, they would pass the peer's guards.
    fn add_tunnel_sources(&self, rules: &mut FirewallRules) {
        // Don't translate packets to transit addresses, which nodes use to reach each other through
        // relays. The receiver identifies the sending node by the source address.
        if let Some(transit) = self.transit() {
            rules.add(SOURCE_NAT, transit, Expr::return_from_chain());
        }
        let into_tunnel = || Expr::output_interface_prefix(TUNNEL, Op::Equal);
        for &own in &self.pod_cidrs {
            let of_pods = Expr::source(own, Op::Equal).then(into_tunnel());
            rules.add(SOURCE_NAT, of_pods, Expr::accept());
        }
        for own in &self.pod_cidrs {
            let admitted = self.admitted_networks.iter().flatten();
            let outsiders = admitted
                .filter(|network| network.is_ipv4() == own.is_ipv4())
                .map(|network| Expr::source(*network, Op::Equal));
            for packets in
                outsiders.chain([Expr::source_is_local(Op::Equal), Expr::ct_status_dnat()])
            {
                let packets = into_tunnel().then(packets);
                rules.add(SOURCE_NAT, packets, Expr::snat_to(own.network()));
            }
        }
    }

    /// Rewrites the source of the host's connections to other nodes' pods to the VXLAN device's
    /// address. All cluster traffic then comes from the cluster's ranges, so firewalls only need to
    /// accept those.
    fn add_overlay_source(&self, rules: &mut FirewallRules) {
        if !self.has_overlay_source {
            return;
        }
        self.skip_leaving(rules, SOURCE_NAT);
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
        // Translate packets that local processes send from the uplink's address to other nodes'
        // pods. Such packets reach the peer through VXLAN, while the peer's route back uses its
        // uplink, so a strict reverse path filter would drop them. We use SNAT to a fixed address
        // because, unlike masquerading, it keeps connections alive when the path changes to
        // WireGuard.
        for own in &self.pod_cidrs {
            let ranges = self.cluster_cidrs.iter();
            for &range in ranges.filter(|range| range.contains(own.ip())) {
                let hosts = Expr::output_interface_prefix(DEVICE, Op::Equal)
                    .then(Expr::source_is_local(Op::Equal))
                    .then(Expr::source(range, Op::NotEqual));
                rules.add(SOURCE_NAT, hosts, Expr::snat_to(own.network()));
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
