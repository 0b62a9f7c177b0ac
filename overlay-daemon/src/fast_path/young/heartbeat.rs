//! Makes the pods of busy pairs send a packet about every half minute.
//!
//! If the daemon is killed, the programs hand its young connections over when the next packet
//! arrives. On a silent node, that could be after their conntrack entries have expired. So each pod
//! with such connections gets a managed neighbour entry on the bridge. The kernel keeps probing it
//! without the daemon's help, and the pod's answer is the packet.

use std::net::IpAddr;
use std::time::Duration;

use base::IpFamily;
use netlink::{Handle, ManagedNeighbour, Reachability, sysctl};
use node_api::names::PROTOCOL;

/// What the kernel's default timers add to an entry's reachable time before it sends a probe:
/// `interval_probe_time_ms` and `delay_first_probe_time`, and as much again for its retries.
const PROBE_DELAY: Duration = Duration::from_secs(15);

/// The longest time between two packets of a pod with this address.
pub fn period(bridge: &str, pod: IpAddr) -> netlink::Result<Duration> {
    let family = IpFamily::of(pod).choose("ipv4", "ipv6");
    let key = format!("net/{family}/neigh/{bridge}/base_reachable_time_ms");
    let base = Duration::from_millis(sysctl::get(&key)?.parse().unwrap_or(0));
    // The reachable time is random, and at most half as long again (RFC 4861, section 6.3.2).
    Ok(base * 3 / 2 + PROBE_DELAY)
}

/// Starts a pod's heartbeat unless it has one, and returns whether the pod answers. A static entry
/// is the administrator's, and stays as it is.
pub fn start(route: &mut Handle, bridge: u32, pod: IpAddr) -> netlink::Result<bool> {
    if !route.is_managed_neighbour(bridge, pod)? {
        if route.reachability(bridge, pod)? == Reachability::Static {
            return Ok(false);
        }
        let entry = ManagedNeighbour {
            dev: bridge,
            ip: pod,
            protocol: PROTOCOL,
        };
        route.execute(vec![entry.replace()])?;
    }
    Ok(route.reachability(bridge, pod)? != Reachability::Unknown)
}

/// Stops the heartbeats of all pods for which `is_needed` returns false.
pub fn stop(
    route: &mut Handle,
    bridge: u32,
    is_needed: impl Fn(IpAddr) -> bool,
) -> netlink::Result<()> {
    let mut entries = route.managed_neighbours(bridge)?;
    entries.retain(|entry| entry.protocol == PROTOCOL && !is_needed(entry.ip));
    let deletions = entries.iter().map(ManagedNeighbour::delete).collect();
    route.execute_ignoring(deletions, netlink::Error::is_not_found)
}
