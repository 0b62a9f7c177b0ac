//! Decides which events of the kernel require a resync.
//!
//! The reconciler's own writes cause events too. A resync after each of them would read thousands of objects for one changed peer, and
//! delay the next change. Events of FDB entries do not name their sender, so own events are counted: the kernel queues them before it
//! acknowledges a write, and each further one is a change by another program.

use std::os::fd::{AsFd, BorrowedFd};

use netlink::{Event, Monitor};

use crate::model::names::PROTOCOL;

/// After more writes, a resync follows in any case.
const MAX_EXPECTED: usize = 128;

/// The interface indices of the links that the overlay uses; `None` for missing ones.
#[derive(Clone, Copy, Debug)]
pub(super) struct Links {
    pub uplink: Option<u32>,
    pub vxlan: [Option<u32>; 2],
    pub tunnels: [Option<u32>; 2],
}

pub(super) struct KernelEvents {
    monitors: [Monitor; 2],
    /// The events of own writes since the last call of [`KernelEvents::require_resync`].
    expected: Vec<Event>,
}

impl KernelEvents {
    pub fn new() -> netlink::Result<Self> {
        Ok(Self {
            monitors: [Monitor::route()?, Monitor::nftables()?],
            expected: Vec::new(),
        })
    }

    pub fn descriptors(&self) -> [BorrowedFd<'_>; 2] {
        self.monitors.each_ref().map(AsFd::as_fd)
    }

    /// Records the events of successful writes.
    pub fn expect(&mut self, events: impl Iterator<Item = Event>) {
        let free = MAX_EXPECTED - self.expected.len();
        self.expected.extend(events.take(free));
    }

    /// Reads the pending events. Returns whether an unexpected one affects our kernel objects, or an expected one is missing.
    pub fn require_resync(&mut self, links: Links) -> netlink::Result<bool> {
        let expected = std::mem::take(&mut self.expected);
        let mut received = Vec::new();
        for monitor in &mut self.monitors {
            monitor.drain(|event| received.push(event))?;
        }
        Ok(indicates_drift(expected, &received, links))
    }
}

fn indicates_drift(mut expected: Vec<Event>, received: &[Event], links: Links) -> bool {
    for event in received {
        match expected.iter().position(|own| own == event) {
            Some(position) => drop(expected.swap_remove(position)),
            None if links.are_affected_by(*event) => return true,
            None => {}
        }
    }
    !expected.is_empty()
}

impl Links {
    fn are_affected_by(&self, event: Event) -> bool {
        match event {
            Event::Link(index) | Event::Address(index) => {
                // While one of them is missing, a change of any link can be its return.
                let is_missing = self.uplink.is_none() || self.vxlan[0].is_none();
                let mut links = self.vxlan.iter().chain(&self.tunnels).chain([&self.uplink]);
                is_missing || links.any(|link| *link == Some(index))
            }
            Event::Neighbour(index) => self.vxlan.contains(&Some(index)),
            Event::Nexthop(protocol) => protocol == PROTOCOL,
            Event::Route(_) | Event::Ruleset | Event::Overrun => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn additional_and_missing_events_indicate_drift() {
        let links = Links {
            uplink: Some(2),
            vxlan: [Some(3), None],
            tunnels: [None; 2],
        };
        let (own, unrelated) = (Event::Neighbour(3), Event::Neighbour(9));
        for (received, is_drift) in [
            (&[own][..], false),
            (&[unrelated, own], false),
            (&[own, own], true),
            (&[own, Event::Overrun], true),
            (&[], true),
        ] {
            let result = indicates_drift(vec![own], received, links);
            assert_eq!(result, is_drift, "{received:?}");
        }
    }
}
