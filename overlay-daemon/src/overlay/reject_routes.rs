//! Manages our `unreachable` routes. A route's metric identifies its purpose, and is higher than
//! the metric of any forwarding route.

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
    let route = |cidr: &IpNetwork| RejectRoute {
        dst: *cidr,
        kind: RejectType::Unreachable,
        table: MAIN_TABLE,
        protocol: PROTOCOL,
        priority: metric,
    };
    let wanted: Vec<_> = cidrs.iter().map(route).collect();
    let mut observed = handle.reject_routes()?;
    observed.retain(|route| route.protocol == PROTOCOL && route.priority == metric);
    let stale = observed.iter().filter(|route| !wanted.contains(route));
    let missing = wanted.iter().filter(|route| !observed.contains(route));
    let requests: Vec<_> = stale
        .map(RejectRoute::delete)
        .chain(missing.map(RejectRoute::create))
        .collect();
    let count = requests.len();
    handle.execute(requests)?;
    Ok(count)
}
