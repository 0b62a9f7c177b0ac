//! The `overlay_ports` guard, which stops pods from sending datagrams to a node's VXLAN, WireGuard,
//! gossip or probe port. The same port numbers on pods and other hosts stay reachable.
//!
//! The receiving node decides, after destination NAT, because only it knows all of its own
//! addresses. It recognises pod traffic by the interface or the source address. Masquerading would
//! make a pod's datagram look like a peer's, so the sending node gives it a source port from
//! [`POD_SOURCE_PORTS`], which nodes never use themselves. The sending node also drops datagrams to
//! peers that it knows.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::nft::{Expr, Hook, Op};
use node_api::names::{DEVICE, EGRESS_MARK_MASK, NODE_MARK, TUNNEL};
use node_api::{Guard, node_addresses};

use super::rules::FirewallRules;
use super::{Firewall, NEW_CONNECTIONS, to_peers};

const GUARD: Guard = Guard::OverlayPorts;
/// Source ports that mark a datagram as a pod's. The range is below the ephemeral ports, which
/// VXLAN devices send from, and above the well-known ports that filters against reflection attacks
/// block.
pub const POD_SOURCE_PORTS: RangeInclusive<u16> = 600..=1023;

/// All packets from the bridge, before destination NAT.
pub(super) const FROM_PODS: &str = "from-pods";
/// The packets from the bridge to the VXLAN port.
const POD_VXLAN: &str = "pod-vxlan";
/// All packets for this node.
const INPUT: &str = "input";
/// Datagrams to a guarded port on this node.
const OWN_PORTS: &str = "own-ports";
/// The first datagram of each flow to a guarded port on another host.
const REMOTE_PORTS: &str = "remote-ports";
/// Datagrams from [`REMOTE_PORTS`] that leave the cluster CIDRs, and either come from a pod or were
/// translated.
const LEAVING_PORTS: &str = "leaving-ports";
pub(super) const CHAINS: [(&str, Option<Hook>); 6] = [
    (POD_VXLAN, None),
    (FROM_PODS, None),
    (OWN_PORTS, None),
    (LEAVING_PORTS, None),
    (REMOTE_PORTS, None),
    (INPUT, Some(Hook::LATE_INPUT)),
];

impl Firewall {
    pub(super) fn add_port_guard(&self, rules: &mut FirewallRules) {
        if rules.has(GUARD) {
            self.add_receiver_rules(rules);
            self.add_sender_rules(rules);
            self.add_vxlan_rules(rules);
        }
    }

    /// Adds the rules that drop datagrams from pods to this node's guarded ports.
    fn add_receiver_rules(&self, rules: &mut FirewallRules) {
        // Accept early the WireGuard packets that no rule below would drop.
        if let Some(port) = self.tunnel_port {
            let addresses = self.pod_ranges().iter().copied().map(Expr::surely_avoids);
            let of_hosts = addresses
                .fold(Expr::source_port(port, Op::Equal), Expr::then)
                .then(self.on_uplink());
            rules.add_for_port(INPUT, port, of_hosts, Expr::accept());
        }
        // Accept peers' VXLAN packets, which the source check has already verified and marked as
        // untracked.
        let of_peers = Expr::destination_port(self.local_vxlan_port)
            .then(Expr::ct_state_untracked())
            .then(self.on_uplink());
        rules.add(INPUT, of_peers, Expr::accept());
        let own_ports = self.ports.iter().chain([&self.local_vxlan_port]);
        for port in own_ports.sorted().dedup() {
            rules.add_for_port(INPUT, *port, Expr::udp(), Expr::goto(OWN_PORTS));
        }

        let accept =
            |rules: &mut FirewallRules, packets| rules.add(OWN_PORTS, packets, Expr::accept());
        rules.drop(
            OWN_PORTS,
            Expr::input_interface(&self.bridge, Op::Equal),
            GUARD,
        );
        accept(rules, Expr::input_interface("lo", Op::Equal));
        accept(rules, Expr::ct_direction_reply());
        if let Some(transit) = self.transit() {
            accept(rules, transit);
        }
        for translated in self.translated() {
            rules.drop(OWN_PORTS, translated, GUARD);
        }
        // A daemon sends from the port that it listens on. If that port is in `POD_SOURCE_PORTS`,
        // the source port doesn't prove that a pod sent the datagram.
        let daemon_uses_pod_port = self
            .ports
            .iter()
            .any(|port| POD_SOURCE_PORTS.contains(port));
        if !daemon_uses_pod_port {
            let masqueraded = Expr::udp().then(Expr::source_ports(&POD_SOURCE_PORTS, Op::Equal));
            rules.drop(OWN_PORTS, masqueraded, GUARD);
        }
        // Accept probes, which use the VXLAN devices' addresses. `heddle check` sends probes from a
        // pod, and the daemon only echoes those.
        let uplink = self.on_uplink();
        accept(rules, uplink.then(self.direct_test()));
        for vtep in self.own_vteps() {
            accept(
                rules,
                Expr::udp_destination_port(self.probe_port).then(vtep),
            );
        }
        // Treat any other datagram as a pod's if it has an address in the pod ranges or arrived
        // through the overlay.
        for cidr in self.pod_ranges() {
            rules.drop(OWN_PORTS, Expr::source(*cidr, Op::Equal), GUARD);
            rules.drop(OWN_PORTS, Expr::destination(*cidr, Op::Equal), GUARD);
        }
        for device in [DEVICE, TUNNEL] {
            rules.drop(
                OWN_PORTS,
                Expr::input_interface_prefix(device, Op::Equal),
                GUARD,
            );
        }
    }

    /// Matches packets to this node's VXLAN device addresses. A joining node gets those addresses
    /// before its table is rewritten, and peers probe them immediately. So while it has no pod
    /// CIDR, match the whole cluster range: it has no pods yet, and thus no other address there.
    fn own_vteps(&self) -> Vec<Expr> {
        let destinations = if self.pod_cidrs.is_empty() {
            self.cluster_cidrs.clone()
        } else {
            self.pod_cidrs
                .iter()
                .map(|cidr| cidr.network().into())
                .collect_vec()
        };
        destinations
            .into_iter()
            .map(|network| Expr::destination(network, Op::Equal))
            .collect()
    }

    /// Adds the rules for datagrams from pods to guarded ports on other hosts. Datagrams to a peer
    /// are dropped, and masqueraded ones get a port from [`POD_SOURCE_PORTS`]. These rules only see
    /// a flow's first datagram, after destination NAT, so replies aren't affected.
    fn add_sender_rules(&self, rules: &mut FirewallRules) {
        for port in &self.ports {
            rules.add_for_port(
                NEW_CONNECTIONS,
                *port,
                Expr::udp(),
                Expr::goto(REMOTE_PORTS),
            );
        }

        let skip = |rules: &mut FirewallRules, packets| {
            rules.add(REMOTE_PORTS, packets, Expr::return_from_chain());
        };
        skip(rules, Expr::source_is_local(Op::Equal));
        // kube-proxy may masquerade translated probes with the address of this node's VXLAN device.
        for vtep in self.on_each_node(|cidr| vec![cidr.network()]) {
            for translated in translated_to(self.probe_port) {
                rules.drop(REMOTE_PORTS, translated.then(vtep.clone()), GUARD);
            }
        }
        // Ports on pods aren't guarded, and each node protects its own addresses in the pod ranges.
        for cidr in self.pod_ranges() {
            skip(rules, Expr::destination(*cidr, Op::Equal));
        }
        let from_pods = self
            .pod_ranges()
            .iter()
            .map(|cidr| Expr::source(*cidr, Op::Equal))
            .chain([Expr::input_interface(&self.bridge, Op::Equal)]);
        for packets in from_pods.chain(self.translated()) {
            rules.add(REMOTE_PORTS, packets, Expr::goto(LEAVING_PORTS));
        }

        for peer in to_peers() {
            rules.drop(LEAVING_PORTS, peer, GUARD);
        }
        if self.tunnel_port.is_some() {
            let to_encrypted_peer = Expr::mark_has_any(NODE_MARK)
                .then(Expr::output_interface_prefix(TUNNEL, Op::Equal));
            rules.drop(LEAVING_PORTS, to_encrypted_peer, GUARD);
        }
        if self.has_egress {
            // The node that holds the pod's egress address picks the source port.
            let selected = Expr::mark_has_any(EGRESS_MARK_MASK);
            rules.add(LEAVING_PORTS, selected, Expr::return_from_chain());
        }
        let masquerade = || Expr::masquerade_to(&POD_SOURCE_PORTS);
        for translated in self.translated() {
            rules.add(LEAVING_PORTS, translated, masquerade());
        }
        self.skip_excluded(rules, LEAVING_PORTS);
        for cidr in &self.masqueraded_cidrs {
            let pods = Expr::source(*cidr, Op::Equal).then(Expr::udp());
            rules.add(LEAVING_PORTS, pods, masquerade());
        }
    }

    /// Adds rules that check every datagram from a pod to the VXLAN port. VXLAN is unauthenticated,
    /// so checking only the first datagram of a flow is not enough. These rules also cover replies
    /// (which keep their ports), datagrams that another program masquerades, and receiving nodes
    /// that rely on the sender to filter.
    fn add_vxlan_rules(&self, rules: &mut FirewallRules) {
        let port = Expr::destination_port(self.vxlan_port);
        rules.add(FROM_PODS, port, Expr::goto(POD_VXLAN));
        for peer in to_peers() {
            let datagrams = Expr::udp_destination_port(self.vxlan_port).then(peer);
            rules.drop(POD_VXLAN, datagrams, GUARD);
        }
        // Broadcasts and multicasts may be meant for pods too. The `input` chain drops the node's
        // copy.
        let local = Expr::destination_is_remote(Op::NotEqual);
        rules.add(POD_VXLAN, local, Expr::return_from_chain());
        // Packets with this overlay's VNI may only go to pods, so drop them if they leave the pod
        // ranges or go to a node's own address within them.
        let outside = self
            .pod_ranges()
            .iter()
            .map(|cidr| Expr::destination(*cidr, Op::NotEqual));
        for nodes in outside.chain(self.on_each_node(node_addresses)) {
            rules.drop(POD_VXLAN, self.vxlan().then(nodes), GUARD);
        }
    }

    /// Matches datagrams that a Service redirected to one of the unauthenticated ports.
    fn translated(&self) -> impl Iterator<Item = Expr> {
        let ports = [self.vxlan_port, self.local_vxlan_port, self.probe_port];
        ports.into_iter().sorted().dedup().flat_map(translated_to)
    }

    /// Matches packets to an address that every node has in its pod CIDR, such as the gateway.
    /// `addresses` returns those addresses for one of this node's pod CIDRs, and each match covers
    /// the same offset in every pod CIDR of that size.
    fn on_each_node(&self, addresses: fn(IpNetwork) -> Vec<IpAddr>) -> Vec<Expr> {
        let mut matches = Vec::new();
        for own in &self.pod_cidrs {
            for range in self
                .pod_ranges()
                .iter()
                .filter(|range| range.contains(own.ip()))
            {
                for ip in addresses(*own) {
                    let position = base::with_prefix(ip, own.prefix());
                    let in_range = Expr::destination(*range, Op::Equal);
                    matches.push(in_range.then(Expr::destination_host_part(position)));
                }
            }
        }
        matches
    }
}

/// Matches datagrams that were redirected to `port`, by destination NAT or by IPVS. IPVS needs its
/// own match because it doesn't set the conntrack DNAT status.
fn translated_to(port: u16) -> [Expr; 2] {
    [Expr::ct_status_dnat(), Expr::ct_original_port_differs(port)]
        .map(|connection| Expr::udp_destination_port(port).then(connection))
}
