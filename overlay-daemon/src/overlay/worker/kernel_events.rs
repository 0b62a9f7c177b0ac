//! Decides which events about links, addresses, neighbours, routes and forwarding require a resync.
//!
//! The reconciler's own writes cause events too. Resyncing after each write would read thousands of
//! objects for one changed peer, and delay the next change. FDB events don't identify their sender,
//! so we count the events that we expect instead. The kernel queues them before it acknowledges a
//! write, and any extra event must come from another program.

use std::os::fd::{AsFd, BorrowedFd};

use ipnetwork::IpNetwork;
use netlink::{Event, Monitor};
use node_api::config::Config;
use node_api::names::PROTOCOL;
use node_api::overlap;

use super::Wakeup;

/// The maximum number of expected events. The events of further writes count as drift, and cause a
/// resync.
const MAX_EXPECTED: usize = 128;

/// The interface indices of the links that the overlay uses; `None` for missing ones.
#[derive(Clone, Copy, Debug)]
pub(super) struct OverlayLinks {
    pub uplink: Option<u32>,
    pub bridge: Option<u32>,
    pub vxlan: [Option<u32>; 2],
    pub tunnels: [Option<u32>; 2],
}

pub(super) struct KernelEvents {
    monitor: Monitor,
    /// Whether every route event triggers a resync. Set during a migration, because the previous
    /// overlay's devices need sysctls and we don't track their indices.
    follows_all_routes: bool,
    cluster_cidrs: Vec<IpNetwork>,
    /// The events expected from our own writes since the last [`KernelEvents::read`].
    expected: Vec<Event>,
}

impl KernelEvents {
    pub fn new(config: &Config) -> netlink::Result<Self> {
        Ok(Self {
            monitor: Monitor::route_and_forwarding()?,
            follows_all_routes: !config.previous_devices.is_empty(),
            cluster_cidrs: config.cluster_cidrs.clone(),
            expected: Vec::new(),
        })
    }

    /// Records the events that our successful writes will cause.
    pub fn expect(&mut self, events: impl Iterator<Item = Event>) {
        let free = MAX_EXPECTED - self.expected.len();
        self.expected.extend(events.take(free));
    }

    /// Records the events of `count` changes to our `unreachable` routes.
    pub fn expect_reject_routes(&mut self, count: usize) {
        let event = Event::Route {
            protocol: PROTOCOL,
            only_link: None,
            destination: None,
        };
        self.expect(std::iter::repeat_n(event, count));
    }

    /// Reads the pending events, and notes in `wakeup` what they require.
    pub fn read(&mut self, links: OverlayLinks, wakeup: &mut Wakeup) -> netlink::Result<()> {
        let expected = std::mem::take(&mut self.expected);
        let mut received = Vec::new();
        self.monitor.drain(|mut event| {
            if let Event::Route {
                protocol,
                only_link,
                ..
            } = &mut event
                && (*protocol == PROTOCOL || self.follows_all_routes)
            {
                // Clear the link, so that the event counts as drift whichever interface the route
                // uses.
                *only_link = None;
            }
            received.push(event);
        })?;
        wakeup.has_host_changed |= received.iter().any(|event| concerns_host(*event, links));
        wakeup.may_have_new_exits |= received
            .iter()
            .any(|event| concerns_exits(*event, &self.cluster_cidrs));
        for event in &received {
            if let Event::Route { only_link, .. } = event {
                wakeup.rerouted_links.extend(only_link);
            }
        }
        wakeup.has_drift |= indicates_drift(expected, &received, links);
        Ok(())
    }
}

/// Whether an event can change what the host forwards or which routing rules it needs. Creating a
/// pod's link doesn't cause such an event.
fn concerns_host(event: Event, links: OverlayLinks) -> bool {
    match event {
        Event::Address(_) | Event::Forwarding(None) | Event::Rule => true,
        Event::Forwarding(link) => link == links.bridge,
        Event::Route { protocol, .. } => protocol != PROTOCOL,
        _ => false,
    }
}

/// Whether another program has changed a route that overlaps the cluster CIDRs. Other routes are
/// ignored, because on a router they change all the time.
fn concerns_exits(event: Event, cluster_cidrs: &[IpNetwork]) -> bool {
    let Event::Route {
        protocol,
        destination: Some(destination),
        ..
    } = event
    else {
        return false;
    };
    protocol != PROTOCOL
        && cluster_cidrs
            .iter()
            .any(|range| overlap(*range, destination))
}

impl AsFd for KernelEvents {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.monitor.as_fd()
    }
}

/// Whether the `received` events show more than our own writes: an `expected` event is missing, or
/// an unexpected event affects the overlay.
fn indicates_drift(mut expected: Vec<Event>, received: &[Event], links: OverlayLinks) -> bool {
    for event in received {
        match expected.iter().position(|own| own == event) {
            Some(position) => {
                expected.swap_remove(position);
            }
            None if links.are_affected_by(*event) => return true,
            None => {}
        }
    }
    !expected.is_empty()
}

impl OverlayLinks {
    /// Whether an event can mean that an object of the overlay has changed.
    fn are_affected_by(&self, event: Event) -> bool {
        match event {
            Event::Link(index)
            | Event::Address(index)
            | Event::Forwarding(Some(index))
            | Event::Route {
                only_link: Some(index),
                ..
            } => {
                // While the uplink or the first VXLAN device is missing, any link event could mean
                // that it is back.
                let is_missing = self.uplink.is_none() || self.vxlan[0].is_none();
                let mut links = self.vxlan.iter().chain(&self.tunnels).chain([&self.uplink]);
                is_missing || links.any(|link| *link == Some(index))
            }
            Event::Neighbour(index) => self.vxlan.contains(&Some(index)),
            Event::Nexthop(protocol) => protocol == PROTOCOL,
            Event::Group(_) | Event::Forwarding(None) | Event::Rule => false,
            Event::Route { .. } | Event::Overrun => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINKS: OverlayLinks = OverlayLinks {
        uplink: Some(2),
        bridge: Some(4),
        vxlan: [Some(3), None],
        tunnels: [None; 2],
    };

    #[test]
    fn forwarding_changes_are_tracked_for_the_bridge_but_not_for_pods() {
        assert!(concerns_host(Event::Forwarding(Some(4)), LINKS));
        assert!(!concerns_host(Event::Forwarding(Some(9)), LINKS));
    }

    #[test]
    fn only_routes_for_the_cluster_concern_its_exits() {
        let cluster = ["10.32.0.0/12".parse().unwrap()];
        for (destination, expected) in [
            ("10.0.0.0/8", true),
            ("10.33.0.0/24", true),
            ("10.64.0.0/24", false),
        ] {
            let event = Event::Route {
                protocol: 2,
                only_link: Some(9),
                destination: destination.parse().ok(),
            };
            assert_eq!(concerns_exits(event, &cluster), expected, "{destination}");
        }
    }

    #[test]
    fn additional_and_missing_events_indicate_drift() {
        let (own, unrelated) = (Event::Neighbour(3), Event::Neighbour(9));
        let route = |only_link| Event::Route {
            protocol: 2,
            only_link,
            destination: None,
        };
        for (received, is_drift) in [
            (&[own][..], false),
            (&[unrelated, own], false),
            (&[own, own], true),
            (&[own, Event::Overrun], true),
            (&[], true),
            (&[own, route(Some(9))], false),
            (&[own, route(Some(2))], true),
            (&[own, route(None)], true),
        ] {
            let result = indicates_drift(vec![own], received, LINKS);
            assert_eq!(result, is_drift, "{received:?}");
        }
    }
}
