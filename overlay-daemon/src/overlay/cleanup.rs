//! Removes the overlay's kernel objects and restores the sysctls.

use itertools::Itertools;
use netlink::{Handle, link, nft};
use node_api::config::Config;
use node_api::names::SUBNET_METRIC;
use node_host::tables::TABLE;

use super::firewall::forward;
use super::observed::Observed;
use super::{forwarding, reject_routes, routing_rules, sysctls, wireguard};
use crate::core::Cleanup;
use crate::nft::delete_table;

/// Removes everything that the overlay has created. A failed step is recorded, and the others still
/// run.
pub(super) fn remove_all(config: &Config, cleanup: &mut Cleanup) {
    match remove_paths() {
        Ok(removed) => cleanup.removed.extend(removed),
        Err(error) => cleanup.problems.push(error.into()),
    }
    // Each writer deletes whatever isn't in its argument, so passing an empty one removes all of
    // its objects.
    let rejecting = Handle::new()
        .and_then(|mut handle| reject_routes::replace(&mut handle, &[], SUBNET_METRIC));
    cleanup.record(
        "unreachable routes to the nodes' subnets",
        rejecting.map(|count| count > 0),
    );
    wireguard::cleanup(cleanup);
    cleanup.record(
        format!("nftables table inet {}", TABLE.name),
        delete_table(TABLE),
    );
    let rules = nft::Handle::new()
        .and_then(|mut nft| forward::apply(&mut nft, forward::Accepted::default()));
    cleanup.record(
        "rules in the iptables chain FORWARD",
        rules.map(|count| count > 0),
    );
    let rules = Handle::new().and_then(|mut handle| routing_rules::write(&mut handle, &[]));
    cleanup.record("routing rules", rules.map(|count| count > 0));
    sysctls::restore(config, cleanup);
    // Delete this table last: it blocks unrelated traffic until the forwarding sysctls are
    // restored.
    cleanup.record(
        format!("nftables table inet {}", forwarding::TABLE.name),
        delete_table(forwarding::TABLE),
    );
}

/// Deletes our routes, nexthops and VXLAN devices. Returns a summary, or `None` if there were none.
fn remove_paths() -> netlink::Result<Option<String>> {
    let mut handle = Handle::new()?;
    let observed = Observed::read(&mut handle)?;
    let routes: Vec<_> = observed.routes.into_values().flatten().collect();
    let devices = || observed.devices.iter().flat_map(|device| &device.link);
    let requests: Vec<_> = routes
        .iter()
        .map(netlink::Route::delete)
        .chain(observed.nexthops.values().map(netlink::Nexthop::delete))
        .chain(devices().map(|link| link::delete(link.index)))
        .collect();
    if requests.is_empty() {
        return Ok(None);
    }
    // The kernel may already have deleted an object along with one that it depended on.
    handle.execute_ignoring(requests, netlink::Error::is_not_found)?;
    let counts = [
        format!("{} routes", routes.len()),
        format!("{} nexthops", observed.nexthops.len()),
    ];
    let names = devices().map(|link| link.name.clone());
    Ok(Some(counts.into_iter().chain(names).join(", ")))
}
