//! Reads other programs' routes through interfaces other than the bridge and the overlay's devices.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::{Handle, Link, RouteFilter};
use node_api::config::Config;
use node_api::names::{PROTOCOL, is_overlay_device};

use crate::system::vpn::is_vpn;

/// Returns the destinations of other programs' routes in all routing tables, grouped by interface.
/// Only includes destinations for which `is_relevant` returns true. Omits the bridge and the
/// overlay's devices.
pub(super) fn by_interface(
    handle: &mut Handle,
    config: &Config,
    is_relevant: impl Fn(IpNetwork) -> bool,
) -> netlink::Result<Vec<(Link, Vec<IpNetwork>)>> {
    let by_index = handle
        .routes(RouteFilter::default())?
        .into_iter()
        .filter(|route| route.protocol != Some(PROTOCOL) && is_relevant(route.dst))
        .filter_map(|route| Some((route.dev?, route.dst)))
        .into_group_map();
    let mut found = Vec::new();
    for (index, destinations) in by_index {
        // The link may have just been deleted.
        let Some(link) = handle.link_by_index(index)? else {
            continue;
        };
        if link.name != config.bridge && !is_overlay_device(&link.name) {
            found.push((link, destinations));
        }
    }
    Ok(found)
}

/// The destinations of all routes through VPNs.
pub(super) fn through_vpns(
    handle: &mut Handle,
    config: &Config,
) -> netlink::Result<Vec<IpNetwork>> {
    // Each pod's link has a link-local route, and looking all of these links up would be slow.
    let is_routable =
        |to: IpNetwork| !matches!(to.ip(), IpAddr::V6(ip) if ip.is_unicast_link_local());
    let links = by_interface(handle, config, is_routable)?.into_iter();
    let vpns = links.filter(|(link, _)| is_vpn(link));
    Ok(vpns
        .flat_map(|(_, destinations)| destinations)
        .sorted()
        .collect())
}

/// The destinations whose packets still take one of the `previous_devices`.
pub(super) fn through_previous_devices(
    handle: &mut Handle,
    config: &Config,
) -> netlink::Result<BTreeSet<IpNetwork>> {
    let mut devices = Vec::new();
    for name in &config.previous_devices {
        devices.extend(handle.link(name)?.map(|link| link.index));
    }
    if devices.is_empty() {
        return Ok(BTreeSet::new());
    }
    // The kernel lists the routes to one destination in the order in which it prefers them.
    let routes = handle.routes(RouteFilter::MAIN)?.into_iter();
    let preferred = routes.unique_by(|route| route.dst);
    let previous = preferred.filter(|route| route.dev.is_some_and(|dev| devices.contains(&dev)));
    Ok(previous.map(|route| route.dst).collect())
}
