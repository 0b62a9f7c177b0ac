//! The state of a trace. The other modules add the steps, each for one part of the path.

use std::net::IpAddr;
use std::ops::ControlFlow;

use netlink::{Handle, Link};
use node_api::config::Config;
use node_api::socket::services::ServiceNames;
use node_api::status::Status;

use super::result::{Hop, Packet, Problem, Service};

/// Whether the packet continues, with the input of the next step.
pub type Step<T = ()> = ControlFlow<(), T>;

/// The remedy for a missing object that the daemon creates.
pub const REPAIRED_BY_DAEMON: &str = "heddle status: a running daemon restores it within a second";

pub struct Tracer<'a> {
    pub config: &'a Config,
    /// The status of the daemon, if it runs.
    pub status: Option<&'a Status>,
    /// The Services at the destination, with `services`.
    pub names: &'a ServiceNames,
    pub route: Handle,
    /// The links of this node.
    pub links: Vec<Link>,
    /// The source address, the port and the protocol of the packet. A Service replaces the port.
    pub src: IpAddr,
    pub packet: Packet,
    /// The interface on which the node has received the packet; `None` if it is the source.
    pub input: Option<String>,
    pub hops: Vec<Hop>,
    pub service: Option<Service>,
    pub is_masqueraded: bool,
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
        match is_lost {
            true => Step::Break(()),
            false => Step::Continue(()),
        }
    }

    /// Appends a hop at which the packet is lost, and ends the trace.
    pub fn lose<T>(&mut self, hop: Hop, problem: Problem) -> Step<T> {
        self.hops.push(hop.lost(problem.reason, problem.remedy));
        Step::Break(())
    }

    /// Unwraps what was read from the kernel. The trace ends if that failed.
    pub fn require<T>(&mut self, place: &str, object: &str, read: netlink::Result<T>) -> Step<T> {
        match read {
            Ok(value) => Step::Continue(value),
            Err(error) => {
                let hop = Hop::new(place, object, "cannot be read");
                self.hops.push(hop.lost(error.to_string(), "run as root"));
                Step::Break(())
            }
        }
    }
}
