//! Reads other programs' routes through interfaces other than the bridge and the overlay's devices.

use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::{Handle, Link, RouteFilter};
use node_api::config::Config;
use node_api::names::{PROTOCOL, is_overlay_device};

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
