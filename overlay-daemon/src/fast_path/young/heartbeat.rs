//! Makes the pods of busy pairs send a packet about every half minute.
//!
//! If the daemon is killed, the programs hand its young connections over when the next packet
//! arrives. On a silent node, that could be after their conntrack entries have expired. So each pod
//! with such connections gets a managed neighbour entry on the bridge. The kernel keeps probing it
//! without the daemon's help, and the pod's answer is the packet.

use std::collections::HashSet;
use std::net::IpAddr;
use std::time::Duration;

use base::IpFamily;
use foreign_rules::Interface;
use netlink::{Handle, ManagedNeighbour, Reachability, sysctl};
use node_api::names::PROTOCOL;

use super::pairs::Pair;
use crate::fast_path::obstacles::Obstacle;

/// How much later than an entry's reachable time a probe can succeed, with the kernel's default
/// timers: `interval_probe_time_ms`, `delay_first_probe_time`, and five seconds for retries.
const PROBE_DELAY: Duration = Duration::from_secs(15);

/// Adds and removes the pods' managed neighbour entries.
pub struct Heartbeats {
    route: Handle,
}

impl Heartbeats {
    pub fn new() -> netlink::Result<Self> {
        Handle::new().map(|route| Self { route })
    }

    /// Starts the heartbeat of a pair's pod unless it has one. `syn_sent_timeout` is the lifetime
    /// of a young connection's conntrack entry, in seconds.
    ///
    /// # Errors
    /// If the heartbeat is too slow for that lifetime, or if the pod does not answer. Also if the
    /// pod has a static neighbour entry, which is the administrator's and stays as it is.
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

    /// Stops the heartbeats of all pods except those of `pairs`.
    pub fn retain(&mut self, bridge: u32, pairs: &[Pair]) -> netlink::Result<()> {
        let pods: HashSet<IpAddr> = pairs.iter().map(Pair::pod_address).collect();
        let mut entries = self.route.managed_neighbours(bridge)?;
        entries.retain(|entry| entry.protocol == PROTOCOL && !pods.contains(&entry.ip));
        let deletions = entries.iter().map(ManagedNeighbour::delete).collect();
        self.route
            .execute_ignoring(deletions, netlink::Error::is_not_found)
    }
}

/// The longest time between two packets of a pod with this address.
fn period(bridge: &str, pod: IpAddr) -> Result<Duration, Obstacle> {
    let family = IpFamily::of(pod).choose("ipv4", "ipv6");
    let key = format!("net/{family}/neigh/{bridge}/base_reachable_time_ms");
    let milliseconds = sysctl::get(&key)?
        .parse()
        .map_err(|error| Obstacle::Unreadable(format!("cannot read the sysctl {key}: {error}")))?;
    // The reachable time is random, and at most 1.5 times its base (RFC 4861, section 6.3.2).
    Ok(Duration::from_millis(milliseconds) * 3 / 2 + PROBE_DELAY)
}
