//! The guards of the daemon that drop packets of pods: `connection_limit` and `overlay_ports`.

use std::net::IpAddr;

use foreign_rules::UDP;
use netlink::nft;
use node_api::{Guard, node_addresses};
use node_host::tables::TABLE;
use overlay_daemon::inspect;

use super::result::Hop;
use super::tracer::{Step, Tracer};

impl Tracer<'_> {
    /// For a new connection from a pod that the node forwards or receives, after destination NAT.
    pub fn pass_guards(&mut self, dst: IpAddr) -> Step {
        if self.input.is_none() {
            return Step::Continue(());
        }
        let src = self.src;
        let nft = nft::Handle::new();
        let mut nft = self.require("node", "nftables", nft)?;
        let hop =
            |guard: Guard| Hop::new("node", format!("guard {}", guard.name()), "").owned(true);
        if inspect::blocked_addresses(&mut nft).is_ok_and(|blocked| blocked.contains(&src)) {
            let limit = self.config.max_connections_per_pod;
            self.pass(hop(Guard::ConnectionLimit).lost(
                format!(
                    "the pod has reached the limit of {limit} connections, so new ones are dropped"
                ),
                format!(
                    "conntrack -L -s {src} shows them; \"max_connections_per_pod\" is the limit"
                ),
            ))?;
        }
        let ports = self.config.guarded_ports();
        let port = self.packet.port.filter(|_| self.protocol() == UDP);
        let Some((key, port)) = ports.into_iter().find(|(_, own)| Some(*own) == port) else {
            return Step::Continue(());
        };
        let rules = nft.rule_handles(TABLE, Guard::OverlayPorts.chain());
        let is_enabled = rules.is_ok_and(|rules| !rules.is_empty());
        // The daemon of a peer echoes the probes of `heddle check`.
        let is_vtep = self.owner(dst).is_some_and(|(_, peer)| {
            let mut cidrs = peer.pod_cidrs.iter();
            cidrs.any(|cidr| cidr.network() == dst)
        });
        let is_echoed = is_vtep && port == self.config.probe_port;
        if !is_enabled || is_echoed || !self.is_node(&mut nft, dst) {
            return Step::Continue(());
        }
        self.pass(hop(Guard::OverlayPorts).lost(
            format!("pods cannot send to UDP port {port} of a node, which is its \"{key}\""),
            format!("use another port, or change \"{key}\" on all nodes; \"disabled_guards\" turns the guard off"),
        ))
    }

    fn is_node(&mut self, nft: &mut nft::Handle, address: IpAddr) -> bool {
        let route = self.route.route_to(address).unwrap_or_default();
        let peers = self.status.iter().flat_map(|status| status.peers.values());
        let mut cidrs = peers.flat_map(|peer| &peer.pod_cidrs);
        route.is_some_and(|route| route.local)
            || cidrs.any(|cidr| node_addresses(*cidr).contains(&address))
            || inspect::accepted_peers(nft).is_ok_and(|peers| peers.contains(&address))
    }
}
