//! The state of a trace. The other modules add the steps, each for one part of the path.

use std::net::IpAddr;
use std::ops::ControlFlow;

use netlink::{Handle, Link, ResolvedRoute};
use node_api::config::Config;
use node_api::socket::services::ServiceNames;
use node_api::status::Status;

use super::result::{Hop, HopProblem, Packet, Service};

/// The result of a step: `Continue` with the input of the next step, or `Break` if the trace ends.
/// `?` passes a `Break` on.
pub type Step<T = ()> = ControlFlow<(), T>;

/// The remedy for a missing object that the daemon creates.
pub const REPAIRED_BY_DAEMON: &str = "heddle status: a running daemon restores it within a second";

/// A trace in progress: its inputs, the packet as it currently is, and the hops so far.
pub struct Tracer<'a> {
    pub config: &'a Config,
    /// The status of the daemon, if it runs.
    pub status: Option<&'a Status>,
    /// The Services at the destination, with `services`.
    pub names: &'a ServiceNames,
    /// The handle for this node's links, addresses and routes.
    pub route: Handle,
    /// The links of this node.
    pub links: Vec<Link>,
    pub src: IpAddr,
    /// The port and the protocol of the packet. A Service replaces them by those of its backend.
    pub packet: Packet,
    /// The interface on which the node has received the packet; `None` if the node is the source.
    pub input: Option<String>,
    pub hops: Vec<Hop>,
    /// The Service at the destination, once its backends have been traced.
    pub service: Option<Service>,
    /// Whether the backends of that Service see this node as the source.
    pub is_masqueraded: bool,
    /// A node on the path whose daemon would record the probe of a port as a flow.
    pub older_peer: Option<String>,
}

impl Tracer<'_> {
    pub fn link(&self, index: u32) -> Option<&Link> {
        self.links.iter().find(|link| link.index == index)
    }

    /// The protocol number of the packet.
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

    /// The node's route to an address; `None` if there is none. The trace ends if the kernel cannot
    /// be asked.
    pub fn read_route(&mut self, dst: IpAddr) -> Step<Option<ResolvedRoute>> {
        let route = self.route.route_to(dst);
        self.require("node", "routes", route)
    }

    /// Unwraps what was read from the kernel. If the read failed, the trace ends with the error, at
    /// a hop for `object`.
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
