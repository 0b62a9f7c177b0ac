//! Applies source NAT to the connections that this node forwards to other nodes' pods, in a way
//! that lets the connections survive a change of path.
//!
//! Masquerading would not do: the kernel ends a masqueraded connection when its output interface
//! changes (`nf_nat_oif_changed` in net/netfilter/nf_nat_core.c). These rules use SNAT to a fixed
//! address instead. It is the address that masquerading would choose, either the VTEP's address or
//! the underlay address. Both are also valid inside the tunnel.

use base::Protocol;
use netlink::nft::{Expr, Hook, IpFamily, Op};
use node_api::names::{DEVICE, MASQUERADE_MARK, TUNNEL};

use super::Firewall;
use super::rules::FirewallRules;

const FORWARDED: &str = "forwarded";
const FIXED_SOURCE: &str = "fixed-source";
/// The `FORWARDED` chain runs after the Services table has set the masquerade mark, and before
/// kube-proxy masquerades.
pub(super) const CHAINS: [(&str, Option<Hook>); 2] = [
    (FIXED_SOURCE, None),
    (FORWARDED, Some(Hook::EARLY_SNAT_POSTROUTING.shifted(-1))),
];

impl Firewall {
    pub(super) fn add_fixed_source(&self, rules: &mut FirewallRules) {
        let has_tunnels = self.tunnel_port.is_some();
        if self.pod_cidrs.is_empty() || !(has_tunnels || self.may_have_service_proxy) {
            return;
        }
        let marked = Expr::mark_has_any(MASQUERADE_MARK);
        rules.add(FORWARDED, marked, Expr::goto(FIXED_SOURCE));

        let to_uplink = || Expr::output_interface(&self.uplink, Op::Equal);
        // Clear the mark, as kube-proxy's own rule would have. Otherwise the outer VXLAN packet
        // would inherit it.
        let unmark = || Expr::replace_mark_bits(MASQUERADE_MARK, 0);
        let translate = |address| unmark().then(Expr::snat_randomly_to(address));
        for own in &self.pod_cidrs {
            let family = || Expr::of_family(IpFamily::of(own.ip()));
            for device in [DEVICE, TUNNEL] {
                let into_overlay = Expr::output_interface_prefix(device, Op::Equal).then(family());
                rules.add(FIXED_SOURCE, into_overlay, translate(own.network()));
            }
        }
        // On direct paths, only TCP gets a fixed source. If the path falls back to VXLAN, replies
        // to the underlay address stop arriving, and a UDP flow would never recover from that. So
        // UDP stays masqueraded, and gets a new source whenever the path changes.
        let tcp = || Expr::destination_ports(Protocol::Tcp.number(), 0, u16::MAX);
        for &range in &self.cluster_cidrs {
            let mut endpoints = self.endpoints.iter();
            if let Some(&endpoint) = endpoints.find(|ip| ip.is_ipv4() == range.is_ipv4()) {
                let direct = to_uplink().then(Expr::destination(range, Op::Equal));
                rules.add(FIXED_SOURCE, direct.then(tcp()), translate(endpoint));
            }
        }
        if !has_tunnels {
            return;
        }

        // kube-proxy does not mark connections from pods for masquerading, because it assumes that
        // the pod's own node applies the DNAT. But an encrypted peer's pods reach our node ports
        // through the tunnel with their own source addresses. So apply source NAT to those
        // connections even though they are not marked.
        let from_tunnel = || Expr::input_interface_prefix(TUNNEL, Op::Equal);
        let redirected = Expr::ct_status_dnat().then(from_tunnel());
        rules.add(FORWARDED, redirected, Expr::goto(FIXED_SOURCE));
        let to_host = from_tunnel().then(to_uplink());
        let masquerade = unmark().then(Expr::masquerade_randomly());
        rules.add(FIXED_SOURCE, to_host, masquerade);
    }
}
