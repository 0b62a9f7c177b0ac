//! Makes the pods of busy pairs send a packet about every half minute.
//!
//! If the daemon is killed, the programs hand the young connections over to conntrack, but only
//! when the next packet arrives. On an idle node, the conntrack entries could have expired by then.
//! So we add a managed neighbour entry on the bridge for one pod of each pair. The kernel keeps
//! probing that pod without the daemon's help, and the pod's reply triggers the handover. We call
//! these replies the pod's *heartbeat*.

use std::collections::HashSet;
use std::net::IpAddr;
use std::time::Duration;

use base::IpFamily;
use foreign_rules::Interface;
use netlink::{Handle, ManagedNeighbour, Reachability, sysctl};
use node_api::names::PROTOCOL;

use super::pairs::Pair;
use crate::fast_path::obstacles::Obstacle;

/// The longest time from the end of a neighbour entry's reachable time to the next successful
/// probe, with the kernel's default timers. It is the sum of `interval_probe_time_ms`,
/// `delay_first_probe_time`, and five seconds for retries.
const PROBE_DELAY: Duration = Duration::from_secs(15);

/// Switches the pods' neighbour entries between managed and ordinary.
pub struct Heartbeats {
    route: Handle,
}

impl Heartbeats {
    pub fn new() -> netlink::Result<Self> {
        Handle::new().map(|route| Self { route })
    }

    /// Starts the heartbeat of the pair's pod, unless it is already running. `syn_sent_timeout` is
    /// the lifetime of a young connection's conntrack entry, in seconds.
    ///
    /// # Errors
    /// If that lifetime is unknown or shorter than the time between two heartbeats, if the pod does
    /// not answer, or if a sysctl or netlink request fails. Also if the pod has a static neighbour
    /// entry, because we don't replace an administrator's entry.
    pub fn start(
        &mut self,
        bridge: &Interface,
        pair: &Pair,
        syn_sent_timeout: Option<u32>,
    ) -> Result<(), Obstacle> {
        let pod = pair.pod_address();
        let period = period(&bridge.name, pod)?.as_secs();
        if syn_sent_timeout.is_none_or(|timeout| u64::from(timeout) < period) {
            return Err(Obstacle::ShortTimeout(period));
        }
        if !self.route.is_managed_neighbour(bridge.index, pod)? {
            if self.route.reachability(bridge.index, pod)? == Reachability::Static {
                return Err(Obstacle::NoHeartbeat(pod));
            }
            let entry = ManagedNeighbour {
                dev: bridge.index,
                ip: pod,
                protocol: PROTOCOL,
            };
            self.route.execute(vec![entry.replace()])?;
        }
        if self.route.reachability(bridge.index, pod)? == Reachability::Unknown {
            return Err(Obstacle::NoHeartbeat(pod));
        }
        Ok(())
    }

    /// Stops the heartbeats of all pods that none of `pairs` needs.
    pub fn retain(&mut self, bridge: u32, pairs: &[Pair]) -> netlink::Result<()> {
        let pods: HashSet<IpAddr> = pairs.iter().map(Pair::pod_address).collect();
        let mut entries = self.route.managed_neighbours(bridge)?;
        entries.retain(|entry| entry.protocol == PROTOCOL && !pods.contains(&entry.ip));
        let releases = entries.iter().map(ManagedNeighbour::release).collect();
        self.route
            .execute_ignoring(releases, netlink::Error::is_not_found)
    }
}

/// The longest possible time between two heartbeats of the pod with this address.
fn period(bridge: &str, pod: IpAddr) -> Result<Duration, Obstacle> {
    let family = IpFamily::of(pod).choose("ipv4", "ipv6");
    let key = format!("net/{family}/neigh/{bridge}/base_reachable_time_ms");
    let milliseconds = sysctl::get(&key)?
        .parse()
        .map_err(|error| Obstacle::Unreadable(format!("cannot read the sysctl {key}: {error}")))?;
    // The reachable time is random, and at most 1.5 times its base (RFC 4861, section 6.3.2).
    Ok(Duration::from_millis(milliseconds) * 3 / 2 + PROBE_DELAY)
}
