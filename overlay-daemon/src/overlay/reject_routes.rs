//! Manages our `unreachable` routes. A route's metric identifies its purpose, and is higher than
//! the metric of any forwarding route.

use std::collections::BTreeSet;

use ipnetwork::IpNetwork;
use netlink::route::MAIN_TABLE;
use netlink::{Handle, RejectRoute, RejectType};
use node_api::names::PROTOCOL;

/// Replaces our unreachable routes that have this metric with routes to `cidrs`. An empty list
/// deletes them all. Returns the number of routes changed.
pub(super) fn replace(
    handle: &mut Handle,
    cidrs: &[IpNetwork],
    metric: u32,
) -> netlink::Result<usize> {
    let present = read(handle, metric)?;
    update(handle, &present, &cidrs.iter().copied().collect(), metric)
}

/// The destinations of our unreachable routes that have this metric.
pub(super) fn read(handle: &mut Handle, metric: u32) -> netlink::Result<BTreeSet<IpNetwork>> {
    let routes = handle.reject_routes()?.into_iter();
    let ours = routes.filter(|found| *found == route(found.dst, metric));
    Ok(ours.map(|route| route.dst).collect())
}

/// Changes the routes that have this metric from `present` to `wanted`. Returns the number of routes
/// changed.
pub(super) fn update(
    handle: &mut Handle,
    present: &BTreeSet<IpNetwork>,
    wanted: &BTreeSet<IpNetwork>,
    metric: u32,
) -> netlink::Result<usize> {
    // A kernel without IPv6 refuses IPv6 routes, and doesn't need them. If we can't tell, try to add
    // them, which reports any error.
    let has_ipv6 = std::fs::exists("/proc/sys/net/ipv6").unwrap_or(true);
    let changed = wanted.symmetric_difference(present);
    let requests: Vec<_> = changed
        .filter(|cidr| cidr.is_ipv4() || has_ipv6)
        .map(|cidr| {
            if wanted.contains(cidr) {
                route(*cidr, metric).create()
            } else {
                route(*cidr, metric).delete()
            }
        })
        .collect();
    let count = requests.len();
    handle.execute(requests)?;
    Ok(count)
}

fn route(dst: IpNetwork, metric: u32) -> RejectRoute {
    RejectRoute {
        dst,
        kind: RejectType::Unreachable,
        table: MAIN_TABLE,
        protocol: PROTOCOL,
        priority: metric,
    }
}
