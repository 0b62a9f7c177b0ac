//! Traces through the guards that drop packets from pods: `missing_rules`,
//! `connection_limit` and `overlay_ports`.

use std::net::IpAddr;

use foreign_rules::UDP;
use netlink::nft;
use node_api::tunnels::EncryptionMode;
use node_api::{Guard, node_addresses};
use node_host::tables::TABLE;
use overlay_daemon::inspect;

use super::result::{Hop, HopKind};
use super::tracer::{Step, Tracer};

impl Tracer<'_> {
    /// Ends the trace if no frame can leave the bridge.
    pub fn pass_gate(&mut self) -> Step {
        if !self.require("node", "nftables", inspect::is_gate_closed(self.config))? {
            return Step::Continue(());
        }
        self.end_at(guard_hop(Guard::MissingRules).lost(
            "Heddle's nftables tables are missing or stale",
            "the daemon restores them: start it, or see heddle status",
        ))
    }

    /// Ends the trace if a guard drops a pod's new connection as the node forwards or receives it.
    /// `dst` is the address after destination NAT. The guards do not apply to the node's own
    /// packets.
    pub fn pass_guards(&mut self, dst: IpAddr) -> Step {
        if self.input.is_none() {
            return Step::Continue(());
        }
        let mut nft = self.require("node", "nftables", nft::Handle::new())?;
        self.pass_connection_limit(&mut nft)?;
        self.pass_overlay_ports(&mut nft, dst)
    }

    /// Ends the trace if the source has too many connections.
    fn pass_connection_limit(&mut self, nft: &mut nft::Handle) -> Step {
        let workload = self.workload();
        let src = self.src;
        let blocked = self.require("node", "nftables", inspect::blocked_addresses(nft))?;
        if !blocked.contains(&src) {
            return Step::Continue(());
        }
        let limit = self.config.max_connections_per_pod;
        self.end_at(guard_hop(Guard::ConnectionLimit).lost(
            format!(
                "the {workload} has reached the limit of {limit} connections, so new ones are dropped"
            ),
            format!("conntrack -L -s {src} lists the connections; \"max_connections_per_pod\" sets the limit"),
        ))
    }

    /// Ends the trace if the packet goes to one of the overlay's UDP ports on a node.
    fn pass_overlay_ports(&mut self, nft: &mut nft::Handle, dst: IpAddr) -> Step {
        let workload = self.workload();
        if self.protocol() != UDP {
            return Step::Continue(());
        }
        let guarded = EncryptionMode::stored(self.config)
            .guarded_ports(self.config)
            .into_iter()
            .find(|(_, port)| Some(*port) == self.packet.port);
        let Some((key, port)) = guarded else {
            return Step::Continue(());
        };
        let rules = nft.rule_handles(TABLE, Guard::OverlayPorts.chain());
        let rules = self.require("node", "nftables", rules)?;
        let is_enabled = !rules.is_empty();
        // The guard lets `heddle check` probes through to a peer's VXLAN device, where the daemon
        // echoes them.
        let is_vtep = self
            .owner(dst)
            .is_some_and(|(_, peer)| peer.pod_cidrs.iter().any(|cidr| cidr.network() == dst));
        let is_echoed = is_vtep && port == self.config.probe_port;
        if !is_enabled || is_echoed {
            return Step::Continue(());
        }
        let is_to_node = self.is_node(nft, dst)?;
        if !is_to_node {
            return Step::Continue(());
        }
        let reason =
            format!("{workload}s cannot send to UDP port {port} of a node, which is its \"{key}\"");
        let remedy = format!(
            "use another port, or change \"{key}\" on all nodes; \"disabled_guards\" turns the guard off"
        );
        self.end_at(guard_hop(Guard::OverlayPorts).lost(reason, remedy))
    }

    /// Whether the address belongs to this node, or to a peer in the overlay or the underlay.
    fn is_node(&mut self, nft: &mut nft::Handle, address: IpAddr) -> Step<bool> {
        let route = self.read_route(address)?;
        let is_own = route.is_some_and(|route| route.local);
        let peers = || self.status.iter().flat_map(|status| status.peers.values());
        let is_peer_in_overlay = peers()
            .flat_map(|peer| &peer.pod_cidrs)
            .any(|cidr| node_addresses(*cidr).contains(&address));
        // The nftables sets of peer addresses omit encrypted peers, so also look in the daemon's
        // status.
        let is_endpoint = peers().any(|peer| peer.endpoint == Some(address));
        if is_own || is_peer_in_overlay || is_endpoint {
            return Step::Continue(true);
        }
        let peers_in_underlay = self.require("node", "nftables", inspect::accepted_peers(nft))?;
        Step::Continue(peers_in_underlay.contains(&address))
    }
}

fn guard_hop(guard: Guard) -> Hop {
    Hop::new("node", format!("guard {}", guard.name()), "")
        .with_kind(HopKind::Refusal)
        .of_heddle()
}
