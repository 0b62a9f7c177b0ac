//! Finds queues on the host's links that delay packets or move them to another CPU.

use std::collections::HashSet;
use std::{fs, io};

use netlink::Handle;
use netlink::tc::Direction;

use super::obstacle::Obstacle;
use crate::system::pod_links::is_own_filter;

/// A receive queue's sysfs files for RPS and RFS. Any nonzero digit means that the feature is on.
const STEERING_FILES: [&str; 2] = ["rps_cpus", "rps_flow_cnt"];

/// The queueing disciplines of all links.
#[derive(Debug, Default)]
pub struct Qdiscs {
    /// The indexes of the links that have a queueing discipline, even if it only holds filters.
    links: HashSet<u32>,
    /// Those of them that have a real queue.
    queued_links: HashSet<u32>,
    /// Whether any link has a queue other than the kernel's default.
    pub has_shaper: bool,
}

impl Qdiscs {
    pub fn read(route: &mut Handle) -> netlink::Result<Self> {
        let all = route.qdiscs()?;
        let queues = || all.iter().filter(|qdisc| qdisc.for_filters.is_none());
        Ok(Self {
            links: all.iter().map(|qdisc| qdisc.link).collect(),
            queued_links: queues().map(|qdisc| qdisc.link).collect(),
            has_shaper: queues().any(|qdisc| !qdisc.is_default),
        })
    }

    /// Whether the link with this index has a queueing discipline.
    pub fn are_on(&self, link: u32) -> bool {
        self.links.contains(&link)
    }

    /// Whether the link has a queue, or another program's filter.
    pub fn are_in_use(&self, route: &mut Handle, link: u32) -> netlink::Result<bool> {
        if self.queued_links.contains(&link) || !self.are_on(link) {
            return Ok(self.are_on(link));
        }
        let mut filters = route.clsact_filters(link, Direction::Ingress)?;
        filters.extend(route.clsact_filters(link, Direction::Egress)?);
        Ok(!filters.iter().all(is_own_filter))
    }
}

/// Fails if a link steers incoming packets to other CPUs. Meant for bridges and VXLAN devices, which
/// have a single receive queue. Netlink does not expose this.
pub fn check_steering(link: &str) -> Result<(), Obstacle> {
    for name in STEERING_FILES {
        match fs::read_to_string(format!("/sys/class/net/{link}/queues/rx-0/{name}")) {
            Ok(value) if value.contains(|digit| !matches!(digit, '0' | ',' | '\n')) => {
                return Err(Obstacle::Steering(link.to_owned()));
            }
            // The file is missing if the kernel has no RPS, or the link does not exist yet.
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                let cause = format!("cannot read the receive queue of {link}: {error}");
                return Err(Obstacle::Unreadable(cause));
            }
            _ => {}
        }
    }
    Ok(())
}
