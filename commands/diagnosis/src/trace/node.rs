//! The node's own part of the path: routing, forwarding, and iptables.

use std::cmp::Reverse;
use std::net::IpAddr;

use foreign_rules::{FilterHook, FirstPacket};
use local_node::packet_filter;
use netlink::route::MAIN_TABLE;
use netlink::{Link, ResolvedRoute, Route, RouteFilter, nft};
use node_api::names::{NODE_MARK, NODE_TABLE, PROTOCOL, TUNNELS};
use node_host::forwarding::disabled_by;
use node_host::routing_rules;

use super::egress::EgressRoute;
use super::reject_route;
use super::result::{Hop, HopProblem};
use super::tracer::{REPAIRED_BY_DAEMON, Step, Tracer, route_target};
use super::underlay::Egress;
use crate::doctor::Sysctl;

/// Where the node's route leads.
pub enum NextStep {
    /// The destination is the node itself, or the packet was handed to an egress address's holder.
    Arrived,
    /// The route leads to the pods of this node.
    LocalPod,
    /// The packet leaves the node.
    Underlay(Box<Egress>),
}

impl Tracer<'_> {
    /// Traces the node's routing decision and, unless `src` is the node's own address, its
    /// forwarding.
    pub fn leave_node(&mut self, src: IpAddr, dst: IpAddr) -> Step<NextStep> {
        let workload = self.workload();
        let Some(mut resolved) = self.read_route(dst)? else {
            return self.end_without_route(dst);
        };
        if resolved.local {
            self.pass_guards(dst)?;
            let object = format!("address {dst}");
            self.pass(Hop::new("node", object, "belongs to the node: arrives"))?;
            return Step::Continue(NextStep::Arrived);
        }
        // A packet counts as the node's own if it has the source address that the route selects.
        let is_forwarded = resolved.src != Some(src);
        if is_forwarded {
            self.pass_forwarding(dst)?;
            if let EgressRoute::ToHolder = self.pass_egress_address(dst)? {
                return Step::Continue(NextStep::Arrived);
            }
        }
        let mut table = MAIN_TABLE;
        if let Some(tunnelled) = self.route_to_encrypted_node(dst, &resolved)? {
            resolved = tunnelled;
            table = NODE_TABLE;
        } else {
            self.require_main_table(dst)?;
        }

        // `resolved` says where the packet goes, but only the table entry says who added the route.
        let routes = self.route.routes(RouteFilter::table(table));
        let routes = self.require("node", "routes", routes)?;
        let route = best_route(&routes, dst);
        let Some(dev) = self.link(resolved.dev).cloned() else {
            // The link was created after the trace started.
            return Step::Break(());
        };
        let nexthop = route.and_then(|route| route.nexthop_id);
        let gateway = self.read_gateway(&resolved, nexthop)?;
        let hop = Hop {
            effect: route_target(gateway, &dev.name),
            mtu: resolved.mtu,
            ..self.route_hop(dst, route, &dev)
        };
        self.pass(hop)?;

        if self.leads_to_local_pods(&dev) {
            self.pass_interface(
                "node",
                &dev,
                &format!("leads to the {workload}s of this node"),
            )?;
            return Step::Continue(NextStep::LocalPod);
        }
        // Responses to a pod arrive on the outgoing interface, so forwarding must be enabled there
        // too.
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

    /// If `dst` is the host address of an encrypted peer, a pod's packet is marked, and takes a
    /// route through the tunnel instead of `ordinary`. Returns that route, or `None` in all other
    /// cases.
    fn route_to_encrypted_node(
        &mut self,
        dst: IpAddr,
        ordinary: &ResolvedRoute,
    ) -> Step<Option<ResolvedRoute>> {
        if self.input.as_ref() != Some(&self.config.bridge) {
            return Step::Continue(None);
        }
        let marked = self.route.route_for_mark(dst, NODE_MARK);
        let marked = self.require("node", "routes", marked)?;
        let is_tunnel = |index| {
            self.link(index)
                .is_some_and(|link| TUNNELS.contains(&&*link.name))
        };
        Step::Continue(marked.filter(|route| route.dev != ordinary.dev && is_tunnel(route.dev)))
    }

    /// Ends the trace at the route that rejects packets to `dst`, or else at the missing route.
    fn end_without_route<T>(&mut self, dst: IpAddr) -> Step<T> {
        if let Some(route) = reject_route::find(&mut self.route, dst) {
            let is_stand_in = reject_route::stands_in_for_subnet(&route);
            let mut own_subnets = self.status.iter().flat_map(|status| &status.pod_cidrs);
            if is_stand_in && own_subnets.any(|subnet| subnet.contains(dst)) {
                let hop = Hop::new("node", format!("route {}", route.dst), "").of_heddle();
                let reason = "it is in this node's subnet, but the node has no pods or containers";
                return self.end_at(hop.lost(reason, "heddle pods shows the addresses in use"));
            }
            // Otherwise the daemon wants a route to the subnet, or is not running.
            let is_withheld = self.status.is_some() && self.owner(dst).is_none();
            if !is_stand_in || is_withheld {
                return self.end_at(reject_route::hop(&route, "node"));
            }
        }
        let problem = self.missing_route(dst);
        self.lose(Hop::new("node", format!("route to {dst}"), ""), problem)
    }

    /// Looks up a route's gateway. `nexthop` is the id of the route's nexthop object, if it uses
    /// one.
    fn read_gateway(
        &mut self,
        resolved: &ResolvedRoute,
        nexthop: Option<u32>,
    ) -> Step<Option<IpAddr>> {
        let Some(id) = nexthop else {
            return Step::Continue(resolved.gw);
        };
        // An IPv4 route can have an IPv6 gateway, which then only appears in the nexthop object.
        let nexthops = self.route.nexthops(PROTOCOL);
        let nexthops = self.require("node", "nexthops", nexthops)?;
        let object = nexthops.iter().find(|nexthop| nexthop.id == id);
        Step::Continue(object.map(|nexthop| nexthop.gw))
    }

    /// Builds the hop for `route`, the main table entry that sends packets for `dst` to `dev`. The
    /// caller fills in the effect. The hop is marked as lost if the packet is for another node's
    /// pods but the route is not ours.
    fn route_hop(&self, dst: IpAddr, route: Option<&Route>, dev: &Link) -> Hop {
        let workload = self.workload();
        let is_ours = route.is_some_and(|route| route.protocol == Some(PROTOCOL));
        let network = match route {
            Some(route) => route.dst.to_string(),
            None => format!("to {dst}"),
        };
        let hop = Hop::new("node", format!("route {network}"), "").with_ours(is_ours);
        // Only routes to other nodes' pods have to be ours.
        if is_ours || self.leads_to_local_pods(dev) || !self.is_in_cluster(dst) {
            return hop;
        }
        let is_default = route.is_none_or(|route| route.dst.prefix() == 0);
        if is_default {
            let HopProblem { reason, remedy } = self.missing_route(dst);
            let fate = if self.input.is_some() && self.config.guards_default_route() {
                "the guard default_route drops the packet"
            } else {
                "the packet leaves the cluster"
            };
            hop.lost(format!("{reason}, and {fate}"), remedy)
        } else {
            hop.lost(
                format!(
                    "another program's route diverts packets for the {workload}s of another node"
                ),
                format!("ip route show {network}; remove it where it is configured"),
            )
        }
    }

    /// Whether the link is our bridge, or has the label of a pod's host end.
    fn leads_to_local_pods(&self, link: &Link) -> bool {
        let has_label = link
            .alias
            .as_deref()
            .is_some_and(|alias| alias.starts_with("heddle/"));
        link.name == self.config.bridge || has_label
    }

    /// Ends the trace if a routing rule diverts a packet for the cluster to another table.
    fn require_main_table(&mut self, dst: IpAddr) -> Step {
        let workload = self.workload();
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
            format!("another program's rule diverts packets for the {workload}s"),
            diversion.remedy(dst.into()),
        ))
    }

    /// Checks that forwarding is enabled on the input interface, then applies the forward filters.
    fn pass_forwarding(&mut self, dst: IpAddr) -> Step {
        if let Some(input) = self.input.clone() {
            self.require_forwarding(dst, &input, "packets")?;
        }
        self.pass(Hop::new("node", "forwarding", "enabled"))?;
        self.pass_forward_filters(dst)
    }

    /// Ends the trace unless forwarding is enabled on `interface` for `dst`'s address family.
    /// `what` describes the packets in the message.
    fn require_forwarding(&mut self, dst: IpAddr, interface: &str, what: &str) -> Step {
        let Some(key) = disabled_by(&self.config.sysctl_dir, dst, interface) else {
            return Step::Continue(());
        };
        let hop = Hop::new("node", format!("sysctl {key}"), "");
        self.pass(hop.lost(
            format!("the node does not forward {what} that arrive on {interface}"),
            format!("sysctl -w {}", Sysctl { key, value: "1" }),
        ))
    }

    /// Takes a forwarded packet through the guards and other programs' firewall rules.
    pub fn pass_forward_filters(&mut self, dst: IpAddr) -> Step {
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
        let chains = packet_filter::refusing_chains(&mut nft, FilterHook::Forward, &packet);
        for chain in self.require("node", "firewall", chains)? {
            let hop = Hop::new("node", chain.to_string(), "");
            let cause = chain.forward_cause();
            if !chain.refusal.has_exceptions {
                return self.end_at(hop.lost(cause, packet_filter::FORWARD_REMEDY));
            }
            self.pass(hop.doubtful(format!("may drop the packet: {cause}")))?;
        }
        Step::Continue(())
    }

    /// Whether a peer owns the address, or it is in a cluster CIDR.
    pub fn is_in_cluster(&self, dst: IpAddr) -> bool {
        let mut ranges = self.config.cluster_cidrs.iter();
        self.owner(dst).is_some() || ranges.any(|range| range.contains(dst))
    }

    /// Explains why the node has no route of its own to `dst`.
    fn missing_route(&self, dst: IpAddr) -> HopProblem {
        let workload = self.workload();
        let problem = |reason: String, remedy: &str| HopProblem {
            reason,
            remedy: remedy.to_owned(),
        };
        if let Some((name, _peer)) = self.owner(dst) {
            problem(
                format!("the route to the {workload}s of {name} is missing"),
                REPAIRED_BY_DAEMON,
            )
        } else if !self.is_in_cluster(dst) {
            problem(
                format!("the node has no route to {dst}"),
                "ip route add default via GATEWAY",
            )
        } else if self.status.is_none() {
            // Without the daemon, the peers are unknown.
            problem(
                format!("the route to {dst}, which is in the cluster CIDR, is missing"),
                REPAIRED_BY_DAEMON,
            )
        } else {
            problem(
                format!("{dst} is in the cluster CIDR, but belongs to no known node"),
                "heddle peers shows the known nodes",
            )
        }
    }
}

/// The route that the kernel uses, if it is in the main table: the longest prefix, then the lowest
/// metric.
fn best_route(routes: &[Route], dst: IpAddr) -> Option<&Route> {
    let matching = routes
        .iter()
        .filter(|route| route.dst.is_ipv4() == dst.is_ipv4() && route.dst.contains(dst));
    matching.min_by_key(|route| (Reverse(route.dst.prefix()), route.priority.unwrap_or(0)))
}
