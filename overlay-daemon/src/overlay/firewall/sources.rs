//! The `vxlan_source` and `uplink_source` guards, and the rules that exempt VXLAN packets from
//! connection tracking.
//!
//! VXLAN packets are only accepted from plain peers, and only on the interface that leads to the
//! peer. Packets with a pod's source address are only accepted on the uplink if the route to that
//! pod uses the uplink. The number of rules doesn't grow with the number of peers or pods.
//!
//! `destination_is_remote(Op::NotEqual)` matches packets that this host may receive, including
//! broadcasts and multicasts. The VXLAN port is *replaced* while another process holds it: the
//! devices then listen on another port, and these rules redirect peers' packets there.

use std::net::IpAddr;

use netlink::nft::{Expr, Hook, IpFamily, Op};
use node_api::Guard;
use node_api::names::{DEVICE, TUNNEL};

use super::overlay_ports::{FROM_PODS, POD_SOURCE_PORTS};
use super::rules::FirewallRules;
use super::{Firewall, OUTPUT, PEERS, detoured, to_peers};

pub(super) const SOURCE_CHECK: &str = "source-check";
/// Packets that passed the base chain's prefilters and need a closer look.
const UNUSUAL: &str = "unusual";
const FROM_UPLINK: &str = "from-uplink";
const VXLAN_PEERS: &str = "vxlan-peers";
/// Uplink packets with a pod source address that fail the reverse-path check.
const FORGED: &str = "forged";
pub(super) const CHAINS: [(&str, Option<Hook>); 5] = [
    (FORGED, None),
    (FROM_UPLINK, None),
    (VXLAN_PEERS, None),
    (UNUSUAL, None),
    (SOURCE_CHECK, Some(Hook::RAW_PREROUTING)),
];

impl Firewall {
    pub(super) fn add_source_checks(&self, rules: &mut FirewallRules) {
        self.add_prefilters(rules);
        self.add_dispatch(rules);
        self.add_uplink_check(rules);
        self.add_vxlan_check(rules);
        if !matches!(self.endpoints[..], [IpAddr::V4(_)]) {
            // An IPv6 socket keeps sending from its address even after the host has lost that
            // address. Drop VXLAN packets with such a source. Otherwise, a host that has moved to
            // another network would send unencrypted packets there until the next pass.
            let from_former_address = Expr::of_family(IpFamily::Ipv6)
                .then(self.vxlan())
                .then(Expr::source_is_local(Op::NotEqual));
            rules.add_for_port(
                OUTPUT,
                self.vxlan_port,
                from_former_address,
                Expr::drop_packet(),
            );
        }
        // Tracking VXLAN packets is pointless, because the two directions use different ports.
        let untracked = Expr::notrack().then(Expr::accept());
        rules.add_for_port(OUTPUT, self.vxlan_port, self.vxlan(), untracked);
    }

    /// Fills the base chain with cheap prefilters. Without encryption, the first rule accepts
    /// nearly all VXLAN packets.
    fn add_prefilters(&self, rules: &mut FirewallRules) {
        if self.is_port_replaced() {
            // Packets sent straight to the replacement port would bypass the rules for the
            // configured port.
            let other = self
                .local_vxlan()
                .then(Expr::destination_is_remote(Op::NotEqual));
            rules.drop(SOURCE_CHECK, other, Guard::VxlanSource);
        } else if let Some(&own) = self.endpoints.first() {
            // No need to check the VNI: a peer's own datagrams are accepted with any VNI.
            let received = Expr::destination_port(self.vxlan_port)
                .then(Expr::udp())
                .then(self.on_uplink())
                .then(from_peer(IpFamily::of(own)))
                .then(Expr::destination_address(own));
            let chain = if self.tunnel_port.is_some() {
                UNUSUAL
            } else {
                SOURCE_CHECK
            };
            rules.add(chain, received, Expr::notrack().then(Expr::accept()));
        }
        let ports = [self.vxlan_port, self.probe_port].map(Expr::destination_port);
        let forged = self.cluster_cidrs.iter().map(|cidr| {
            let from_pods = Expr::may_come_from(*cidr).then(self.on_uplink());
            if self.is_uplink_untrusted {
                from_pods
            } else {
                from_pods.then(Expr::return_route_missing())
            }
        });
        for packets in ports.into_iter().chain(forged) {
            rules.add(SOURCE_CHECK, packets, Expr::goto(UNUSUAL));
        }
    }

    /// Dispatches packets by the interface that they arrived on.
    fn add_dispatch(&self, rules: &mut FirewallRules) {
        rules.add(UNUSUAL, self.on_uplink(), Expr::jump(FROM_UPLINK));
        let from = |interface: &str| Expr::input_interface(interface, Op::Equal);
        rules.add(UNUSUAL, from(&self.bridge), Expr::goto(FROM_PODS));
        for device in [DEVICE, TUNNEL] {
            let decapsulated = Expr::input_interface_prefix(device, Op::Equal);
            rules.add(UNUSUAL, decapsulated, Expr::accept());
        }

        // What remains came from other interfaces, such as those of another program's containers.
        let forged = self.vxlan().then(Expr::return_route_missing());
        rules.drop(UNUSUAL, forged, Guard::VxlanSource);
        rules.add(UNUSUAL, self.vxlan(), Expr::jump(VXLAN_PEERS));
        // This node may masquerade these packets, and its peers would accept them.
        for port in [self.vxlan_port, self.probe_port] {
            for peer in to_peers() {
                let datagrams = Expr::udp_destination_port(port).then(peer);
                rules.drop(UNUSUAL, datagrams, Guard::OverlayPorts);
            }
        }
    }

    /// Fills the chains for packets on the uplink. A packet with a pod's source address is dropped
    /// unless the route to that pod uses the uplink, or is about to.
    fn add_uplink_check(&self, rules: &mut FirewallRules) {
        rules.add(FROM_UPLINK, self.vxlan(), Expr::jump(VXLAN_PEERS));
        for cidr in &self.cluster_cidrs {
            let forged = Expr::source(*cidr, Op::Equal).then(Expr::return_route_missing());
            rules.add(FROM_UPLINK, forged, Expr::jump(FORGED));
            if self.is_uplink_untrusted {
                // A source address that is in the cluster CIDR but belongs to no node passes the
                // check above, because the default route leads back through the uplink. So treat
                // every pod-to-pod packet as possibly forged.
                let inside =
                    Expr::source(*cidr, Op::Equal).then(Expr::destination(*cidr, Op::Equal));
                rules.add(FROM_UPLINK, inside, Expr::jump(FORGED));
            }
        }
        rules.add(FROM_UPLINK, Expr::default(), Expr::accept());
        // Direct-path probes arrive on the uplink while the routes still use VXLAN. The `detoured`
        // chain accepts pods of a peer that switched back to the direct path before we did.
        let test = self.direct_test().then(Expr::destination_is_local());
        rules.add(FORGED, test, Expr::accept());
        rules.add(FORGED, Expr::default(), Expr::jump(detoured::CHAIN));
        rules.drop(FORGED, Expr::default(), Guard::UplinkSource);
    }

    /// Fills the chain for VXLAN packets. It accepts peers' packets without tracking them, and
    /// drops all others addressed to this node.
    fn add_vxlan_check(&self, rules: &mut FirewallRules) {
        // Let pods run their own overlay. But peers never send to this node's own addresses in the
        // pod ranges, so drop those packets.
        for cidr in self.pod_ranges() {
            let to_pods = || Expr::destination(*cidr, Op::Equal);
            let to_node = to_pods().then(Expr::destination_is_remote(Op::NotEqual));
            rules.drop(VXLAN_PEERS, to_node, Guard::VxlanSource);
            rules.add(VXLAN_PEERS, to_pods(), Expr::return_from_chain());
        }
        let forwarded = Expr::destination_is_remote(Op::Equal);
        for family in IpFamily::ALL {
            let mut received = from_peer(family).then(Expr::notrack());
            if self.is_port_replaced() {
                // Packets that this node routes to another one keep their port.
                let routed = received.clone().then(forwarded.clone());
                rules.add(VXLAN_PEERS, routed, Expr::accept());
                received = received.then(Expr::set_udp_destination_port(self.local_vxlan_port));
            }
            rules.add(VXLAN_PEERS, received, Expr::accept());
        }
        let for_node = Expr::destination_is_remote(Op::NotEqual);
        rules.drop(VXLAN_PEERS, for_node, Guard::VxlanSource);
    }

    /// Whether the VXLAN devices listen on a port other than the configured one.
    fn is_port_replaced(&self) -> bool {
        self.local_vxlan_port != self.vxlan_port
    }
}

/// Matches datagrams in `family` that a peer sent itself, as opposed to its pods.
fn from_peer(family: IpFamily) -> Expr {
    let peers = Expr::source_in_set(family, PEERS.name(family));
    Expr::source_ports(&POD_SOURCE_PORTS, Op::NotEqual).then(peers)
}
