//! The state of a trace. The other modules add the steps, each for one part of the path.

use std::net::IpAddr;
use std::ops::ControlFlow;

use netlink::{Handle, Link, ResolvedRoute};
use node_api::config::Config;
use node_api::socket::services::ServiceNames;
use node_api::status::Status;

use super::result::{Hop, HopProblem, Packet, Service};

/// The result of a step: `Continue` with the next step's input, or `Break` if the trace ends. `?`
/// propagates a `Break`.
pub type Step<T = ()> = ControlFlow<(), T>;

/// The remedy for a missing object that the daemon creates.
pub const REPAIRED_BY_DAEMON: &str = "heddle status: a running daemon restores it within a second";

/// A trace in progress: its inputs, the packet as it currently is, and the hops so far.
pub struct Tracer<'a> {
    pub config: &'a Config,
    /// The daemon's status, if it is running.
    pub status: Option<&'a Status>,
    /// The Services at the destination, if the `services` setting is on.
    pub names: &'a ServiceNames,
    /// The handle for this node's links, addresses and routes.
    pub route: Handle,
    pub links: Vec<Link>,
    pub src: IpAddr,
    /// The packet's port and protocol. A Service replaces them with its backend's.
    pub packet: Packet,
    /// The interface on which the node received the packet, or `None` if the node is the source.
    pub input: Option<String>,
    pub hops: Vec<Hop>,
    /// The Service at the destination, once its backends have been traced.
    pub service: Option<Service>,
    /// Whether the backends of that Service see this node as the source.
    pub is_masqueraded: bool,
}

impl Tracer<'_> {
    /// See [`local_node::workload`].
    pub fn workload(&self) -> &'static str {
        local_node::workload(self.config)
    }

    pub fn link(&self, index: u32) -> Option<&Link> {
        self.links.iter().find(|link| link.index == index)
    }

    /// The packet's protocol number.
    pub fn protocol(&self) -> u8 {
        self.packet.protocol.unwrap_or_default().number()
    }

    /// Appends a hop. The trace ends if the packet is lost there.
    pub fn pass(&mut self, hop: Hop) -> Step {
        let is_lost = hop.problem.is_some();
        self.hops.push(hop);
        if is_lost {
            Step::Break(())
        } else {
            Step::Continue(())
        }
    }

    /// Appends a hop at which the packet is lost, and ends the trace.
    pub fn lose<T>(&mut self, hop: Hop, problem: HopProblem) -> Step<T> {
        self.end_at(hop.lost(problem.reason, problem.remedy))
    }

    /// Appends a hop that already has its problem, and ends the trace.
    pub fn end_at<T>(&mut self, lost: Hop) -> Step<T> {
        self.hops.push(lost);
        Step::Break(())
    }

    /// The node's route to `dst`, or `None` if there is none. Ends the trace if the lookup fails.
    pub fn read_route(&mut self, dst: IpAddr) -> Step<Option<ResolvedRoute>> {
        let route = self.route.route_to(dst);
        self.require("node", "routes", route)
    }

    /// Unwraps the result of a kernel query. If the query failed, ends the trace with a hop for
    /// `object` that shows the error.
    pub fn require<T>(&mut self, place: &str, object: &str, read: netlink::Result<T>) -> Step<T> {
        match read {
            Ok(value) => Step::Continue(value),
            Err(error) => {
                let hop = Hop::new(place, object, "cannot be read");
                self.end_at(hop.lost(error.to_string(), "run as root"))
            }
        }
    }
}

/// The target of a route as `ip route` prints it: `via GATEWAY dev DEVICE`, or `dev DEVICE`.
pub fn route_target(gateway: Option<IpAddr>, device: &str) -> String {
    match gateway {
        Some(gateway) => format!("via {gateway} dev {device}"),
        None => format!("dev {device}"),
    }
}
