//! From the node's route to the next node: nexthop, neighbour, FDB entry, VXLAN device and uplink.

use std::net::IpAddr;

use netlink::Link;
use node_api::names::{DEVICES, PROTOCOL, TUNNELS};
use node_api::status::Peer;

use super::reject_route;
use super::result::{Hop, HopKind};
use super::tracer::{REPAIRED_BY_DAEMON, Step, Tracer, route_target};

/// How a packet leaves the node.
pub struct Egress {
    pub dst: IpAddr,
    /// The route's outgoing interface.
    pub dev: Link,
    pub gateway: Option<IpAddr>,
    /// The id of the nexthop object.
    pub nexthop: Option<u32>,
}

impl<'a> Tracer<'a> {
    /// Follows the packet to the destination's node, or to the uplink if the destination is outside
    /// the cluster.
    pub fn cross_underlay(&mut self, egress: &Egress, src: IpAddr) -> Step {
        if let Some(id) = egress.nexthop {
            let effect = route_target(egress.gateway, &egress.dev.name);
            let hop = Hop::new("node", format!("nexthop {id}"), effect).of_heddle();
            self.pass(hop.with_kind(HopKind::Delivery))?;
        }
        // Find the packet's underlay destination. `DEVICES` are our VXLAN devices and `TUNNELS` are
        // our WireGuard devices. Any other interface sends the packet unchanged.
        let outer = match &*egress.dev.name {
            name if DEVICES.contains(&name) => self.encapsulate(egress)?,
            name if TUNNELS.contains(&name) => self.encrypt(egress)?,
            _ => egress.dst,
        };
        self.pass_uplink(outer)?;
        let Some((name, peer)) = self.owner(egress.dst) else {
            let mut peers = self.status.iter().flat_map(|status| &status.peers);
            let hop = |effect: &str| Hop::new("underlay", outer.to_string(), effect);
            let hop = match peers.find(|(_, peer)| peer.endpoint == Some(egress.dst)) {
                Some((name, _)) => {
                    hop("").doubtful(format!("is the node {name}: its firewall is not checked"))
                }
                None => hop("is outside of the cluster: the rest of the path is unknown")
                    .with_kind(HopKind::Outside),
            };
            return self.pass(hop);
        };
        if let Some(relay) = &peer.relay {
            let effect = format!("forwards it encrypted, because {}", relay.reason);
            self.pass(Hop::new(&relay.node, "relay", effect).of_heddle())?;
        }
        self.enter_peer(egress, src, name, peer)
    }

    /// The peer that owns a pod's address, with its name.
    pub fn owner(&self, address: IpAddr) -> Option<(&'a str, &'a Peer)> {
        let mut peers = self.status?.peers.iter();
        let (name, peer) =
            peers.find(|(_, peer)| peer.pod_cidrs.iter().any(|cidr| cidr.contains(address)))?;
        Some((name, peer))
    }

    /// Appends the hops for the neighbour, the FDB entry and the VXLAN device. Returns the outer
    /// destination address.
    fn encapsulate(&mut self, egress: &Egress) -> Step<IpAddr> {
        let gateway = egress.gateway.unwrap_or(egress.dst);
        let neighbours = self.route.neighbours(egress.dev.index);
        let neighbours = self.require("node", "neighbours", neighbours)?;
        let hop = Hop::new("node", format!("neighbour {gateway}"), "").with_kind(HopKind::Delivery);
        let Some(neighbour) = neighbours.iter().find(|entry| entry.ip == gateway) else {
            let reason = format!("{} has no neighbour entry for {gateway}", egress.dev.name);
            return self.end_at(hop.lost(reason, REPAIRED_BY_DAEMON));
        };
        let mac = neighbour.mac;
        self.pass(Hop {
            effect: format!("lladdr {mac}"),
            ..hop.with_ours(neighbour.protocol == Some(PROTOCOL))
        })?;
        let fdb = self.route.fdb(egress.dev.index);
        let fdb = self.require("node", "FDB", fdb)?;
        let hop = Hop::new("node", format!("FDB {mac}"), "")
            .with_kind(HopKind::Delivery)
            .of_heddle();
        let Some(entry) = fdb.iter().find(|entry| entry.mac == mac) else {
            let reason = format!("{} has no FDB entry for {mac}", egress.dev.name);
            return self.end_at(hop.lost(reason, REPAIRED_BY_DAEMON));
        };
        let hop = Hop {
            effect: format!("dst {}", entry.dst),
            ..hop
        };
        let endpoint = self.owner(egress.dst).and_then(|(_, peer)| peer.endpoint);
        if let Some(endpoint) = endpoint
            && endpoint != entry.dst
        {
            let reason = format!("the endpoint of the peer is {endpoint}, not {}", entry.dst);
            return self.end_at(hop.lost(reason, REPAIRED_BY_DAEMON));
        }
        self.pass(hop)?;
        let effect = format!(
            "VNI {}, UDP port {}",
            self.config.vni, self.config.vxlan_port
        );
        self.pass_interface("node", &egress.dev, &effect)?;
        Step::Continue(entry.dst)
    }

    /// Appends the hop for the interface on which the outer packet to `to` leaves. The trace ends
    /// if there is no route.
    fn pass_uplink(&mut self, to: IpAddr) -> Step {
        let Some(route) = self.read_route(to)? else {
            let rejecting = reject_route::find(&mut self.route, to);
            let hop = rejecting
                .map(|route| reject_route::hop(&route, "underlay"))
                .unwrap_or_else(|| {
                    let hop = Hop::new("underlay", format!("route to {to}"), "");
                    hop.lost(format!("the node has no route to {to}"), "ip route show")
                });
            return self.pass(hop);
        };
        let Some(dev) = self.link(route.dev).cloned() else {
            // The link was created after the trace started.
            return Step::Break(());
        };
        let via = match route.gw {
            Some(gateway) => format!("via {gateway}"),
            None => "on-link".to_owned(),
        };
        self.pass_interface("underlay", &dev, &format!("to {to}, {via}"))
    }
}
