//! The node's own part of the path: routing, forwarding, and iptables.

use std::net::IpAddr;

use foreign_rules::FirstPacket;
use netlink::{Route, RouteFilter, nft};
use node_api::names::PROTOCOL;
use node_host::forwarding::disabled_by;
use node_host::routing_rules;

use super::reject_route;
use super::result::Hop;
use super::tracer::{REPAIRED_BY_DAEMON, Step, Tracer};
use super::underlay::Egress;
use crate::doctor::Sysctl;
use crate::packet_filter;

/// Where the node's route leads.
pub enum NextStep {
    /// The destination is the node itself.
    Arrived,
    LocalPod,
    Underlay(Box<Egress>),
}

impl Tracer<'_> {
    pub fn leave_node(&mut self, src: IpAddr, dst: IpAddr) -> Step<NextStep> {
        // An error such as ENETUNREACH means that there is no route.
        let Some(found) = self.route.route_to(dst).unwrap_or_default() else {
            let hop = reject_route::find(&mut self.route, "node", dst).unwrap_or_else(|| {
                let (reason, remedy) = self.missing_route(dst);
                Hop::new("node", format!("route to {dst}"), "").lost(reason, remedy)
            });
            self.pass(hop)?;
            return Step::Break(());
        };
        if found.local {
            self.pass_guards(dst)?;
            let object = format!("address {dst}");
            self.pass(Hop::new("node", object, "belongs to the node: arrives"))?;
            return Step::Continue(NextStep::Arrived);
        }
        if found.src != Some(src) {
            self.forwarding(dst)?;
        }
        self.require_main_table(dst)?;
        let routes = self.route.routes(RouteFilter {
            table: Some(netlink::route::MAIN_TABLE),
            ..RouteFilter::default()
        });
        let routes = self.require("node", "routes", routes)?;
        let route = best_route(&routes, dst);
        let Some(dev) = self.link(found.dev).cloned() else {
            return Step::Break(());
        };
        let nexthop = route.and_then(|route| route.nexthop_id);
        let gateway = match nexthop {
            // The gateway of an IPv4 route can be an IPv6 address. Then only the nexthop object contains it.
            Some(id) => {
                let nexthops = self.route.nexthops(PROTOCOL);
                let nexthops = self.require("node", "nexthops", nexthops)?;
                let mut own = nexthops.iter().filter(|nexthop| nexthop.id == id);
                own.next().map(|nexthop| nexthop.gw)
            }
            None => found.gw,
        };
        let is_ours = route.is_some_and(|route| route.protocol == Some(PROTOCOL));
        let alias = dev.alias.as_deref();
        let is_pod_link = dev.name == self.config.bridge
            || alias.is_some_and(|alias| alias.starts_with("heddle/"));
        let network = route.map_or_else(|| format!("to {dst}"), |route| route.dst.to_string());
        let via = gateway.map_or_else(String::new, |gateway| format!("via {gateway} "));
        let hop = Hop {
            mtu: found.mtu,
            ours: is_ours,
            ..Hop::new(
                "node",
                format!("route {network}"),
                format!("{via}dev {}", dev.name),
            )
        };
        let is_default = route.is_none_or(|route| route.dst.prefix() == 0);
        self.pass(if is_ours || is_pod_link || !self.is_in_cluster(dst) {
            hop
        } else if is_default {
            let (reason, remedy) = self.missing_route(dst);
            hop.lost(
                format!("{reason}, and the packet leaves the cluster"),
                remedy,
            )
        } else {
            hop.lost(
                "another program's route diverts packets for the pods of another node",
                format!("ip route show {network}; remove it where it is configured"),
            )
        })?;
        if is_pod_link {
            self.interface("node", &dev, "leads to the pods of this node")?;
            return Step::Continue(NextStep::LocalPod);
        }
        if self.input.is_some() {
            self.require_forwarding(dst, &dev.name, "responses")?;
        }
        Step::Continue(NextStep::Underlay(Box::new(Egress {
            dst,
            dev,
            gateway,
            nexthop,
        })))
    }

    /// Ends the trace if a routing rule takes a packet for the cluster to another table.
    fn require_main_table(&mut self, dst: IpAddr) -> Step {
        if !self.is_in_cluster(dst) {
            return Step::Continue(());
        }
        let found = routing_rules::list(&mut self.route)
            .and_then(|rules| routing_rules::diversion(&mut self.route, &rules, dst.into()));
        let Some(diversion) = self.require("node", "routing rules", found)? else {
            return Step::Continue(());
        };
        let hop = Hop::new("node", diversion.to_string(), "");
        self.pass(hop.lost(
            "another program's rule diverts packets for the pods",
            diversion.remedy(dst.into()),
        ))
    }

    fn forwarding(&mut self, dst: IpAddr) -> Step {
        if let Some(input) = self.input.clone() {
            self.require_forwarding(dst, &input, "packets")?;
        }
        self.pass(Hop::new("node", "forwarding", "the node forwards"))?;
        self.forward_filters(dst)
    }

    /// Ends the trace unless the node forwards `what` arrives on the interface.
    fn require_forwarding(&mut self, dst: IpAddr, interface: &str, what: &str) -> Step {
        let Some(key) = disabled_by(&self.config.sysctl_dir, dst, interface) else {
            return Step::Continue(());
        };
        self.pass(Hop::new("node", format!("sysctl {key}"), "").lost(
            format!("the node does not forward {what} that arrive on {interface}"),
            format!("sysctl -w {}", Sysctl { key, value: "1" }),
        ))
    }

    /// The guards, and the filters of other programs for forwarded packets.
    pub fn forward_filters(&mut self, dst: IpAddr) -> Step {
        self.pass_guards(dst)?;
        let nft = nft::Handle::new();
        let mut nft = self.require("node", "nftables", nft)?;
        let packet = FirstPacket {
            source: self.src,
            destination: dst,
            input: self.input.clone(),
            output: packet_filter::interface_to(&mut self.route, dst),
            protocol: self.protocol(),
            port: self.packet.port,
        };
        let obstacles = packet_filter::obstacles(&mut nft, &packet);
        for obstacle in self.require("node", "firewall", obstacles)? {
            let hop = Hop::new("node", obstacle.chain, "");
            self.pass(if obstacle.is_certain {
                hop.lost(obstacle.cause, obstacle.remedy)
            } else {
                let effect = format!("may drop the packet: {}", obstacle.cause);
                Hop { effect, ..hop }
            })?;
        }
        Step::Continue(())
    }

    /// Whether a peer owns the address, or it is in a cluster CIDR.
    pub fn is_in_cluster(&self, dst: IpAddr) -> bool {
        let mut ranges = self.config.cluster_cidrs.iter();
        self.owner(dst).is_some() || ranges.any(|range| range.contains(dst))
    }

    fn missing_route(&self, dst: IpAddr) -> (String, String) {
        let (reason, remedy) = match (self.owner(dst), self.status) {
            (Some((name, _)), _) => (
                format!("the route to the pods of {name} is missing"),
                REPAIRED_BY_DAEMON,
            ),
            (None, _) if !self.is_in_cluster(dst) => (
                format!("the node has no route to {dst}"),
                "ip route add default via GATEWAY",
            ),
            (None, None) => (
                format!("the route to {dst}, which is in the cluster CIDR, is missing"),
                REPAIRED_BY_DAEMON,
            ),
            (None, Some(_)) => (
                format!("{dst} is in the cluster CIDR, but belongs to no known node"),
                "heddle peers shows the known nodes",
            ),
        };
        (reason, remedy.to_owned())
    }
}

/// The route that the kernel uses, if it is in the main table: the longest prefix, then the lowest metric.
fn best_route(routes: &[Route], dst: IpAddr) -> Option<&Route> {
    let matching = routes
        .iter()
        .filter(|route| route.dst.is_ipv4() == dst.is_ipv4() && route.dst.contains(dst));
    matching.min_by_key(|route| {
        (
            u8::MAX - route.dst.prefix(),
            route.priority.unwrap_or_default(),
        )
    })
}
