//! What the egress loop needs from the kernel besides its managed table, and the implementation
//! with netlink.

use std::collections::BTreeMap;
use std::net::IpAddr;

use egress::Gateway;
use netlink::{Event, Handle, Monitor};
use node_api::config::Config;
use tokio::sync::mpsc;
use tracing::{debug, warn};

use super::connections::{self, ChangedPods};
use super::exempt_destinations::ExemptDestinations;
use super::routes;
use crate::system::readiness::Readiness;

/// Access to routing and connection tracking.
pub(super) trait EgressKernel {
    /// Replaces our routing rules and routes with the ones for these gateways.
    fn write_routes(&mut self, gateways: &BTreeMap<IpAddr, Gateway>) -> netlink::Result<()>;

    /// Returns when a rule or route for these gateways may have changed, including another
    /// program's rule that affects them. Cancel-safe.
    async fn route_drift(&mut self, gateways: Option<&BTreeMap<IpAddr, Gateway>>);

    /// Starts deleting the conntrack entries whose source does not fit their pod's new handling.
    fn end_connections(&mut self, pods: ChangedPods, exempt: ExemptDestinations);
}

pub(super) struct NetlinkKernel {
    config: Config,
    handle: Handle,
    monitor: Monitor,
    /// `None` if the runtime cannot poll the monitor.
    readiness: Option<Readiness>,
    changes: mpsc::UnboundedSender<(ChangedPods, ExemptDestinations)>,
}

impl NetlinkKernel {
    /// Must be called on the egress thread, whose runtime polls `monitor` and deletes the entries.
    pub fn start(config: Config, handle: Handle, monitor: Monitor) -> Self {
        let (changes, receiver) = mpsc::unbounded_channel();
        tokio::spawn(connections::run(config.clone(), receiver));
        let readiness = Readiness::of(&monitor)
            .inspect_err(
                |error| warn!(%error, "cannot watch the routes to egress addresses for changes"),
            )
            .ok();
        Self {
            config,
            handle,
            monitor,
            readiness,
            changes,
        }
    }
}

impl EgressKernel for NetlinkKernel {
    fn write_routes(&mut self, gateways: &BTreeMap<IpAddr, Gateway>) -> netlink::Result<()> {
        let has_changed = routes::write(&mut self.handle, &self.config, gateways)?;
        if has_changed {
            debug!(?gateways, "wrote the routes to egress addresses");
        }
        Ok(())
    }

    async fn route_drift(&mut self, gateways: Option<&BTreeMap<IpAddr, Gateway>>) {
        let gateways = || gateways.into_iter().flat_map(BTreeMap::values);
        // When a link goes down, the kernel deletes its routes without an event. It does report the
        // link's own route when the link comes back up.
        let is_relevant = |event| match event {
            Event::Route {
                only_link: Some(link),
                ..
            } => gateways().any(|gateway| gateway.link == link),
            _ => gateways().next().is_some(),
        };
        while let Some(events) = &self.readiness
            && events.wait().await.is_ok()
        {
            let mut has_events = false;
            let mut has_drift = false;
            let drained = self.monitor.drain(|event| {
                has_events = true;
                has_drift |= is_relevant(event);
            });
            // One call may not read all events, so clear the readiness only once none are left.
            if !has_events {
                events.clear();
            }
            if has_drift || drained.is_err() {
                return;
            }
        }
        std::future::pending().await
    }

    fn end_connections(&mut self, pods: ChangedPods, exempt: ExemptDestinations) {
        // The receiver lives as long as this thread.
        let _ = self.changes.send((pods, exempt));
    }
}
