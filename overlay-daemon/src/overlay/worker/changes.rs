//! Sends link, route and neighbour changes to the kernel, and explains the errors it returns.

use netlink::Handle;
use netlink::netlink_problem;
use nix::errno::Errno;
use node_api::Problem;
use node_api::names::DEVICES;
use tracing::info;

use super::vxlan_port::VxlanPort;
use crate::overlay::diff::Change;
use crate::overlay::plan::Desired;

/// Up to this number, changes are logged one by one.
const MAX_LOGGED_CHANGES: usize = 8;
/// Caps the memory used for encoded requests, because the allocator would hold on to it.
const MAX_ENCODED_CHANGES: usize = 1000;

/// Sends all changes, continuing after failures, and returns the first error.
pub(super) fn execute(
    route: &mut Handle,
    changes: &[Change],
    desired: &Desired,
) -> netlink::Result<()> {
    let mut result = Ok(());
    for batch in changes.chunks(MAX_ENCODED_CHANGES) {
        let requests = batch.iter().map(|change| change.request(desired));
        let executed = route.execute(requests.collect());
        result = result.and(executed);
    }
    if changes.len() <= MAX_LOGGED_CHANGES {
        for change in changes {
            info!(%change, "sent `{change}` to the kernel");
        }
    } else {
        info!(
            count = changes.len(),
            "sent {} changes of links, routes and neighbours to the kernel",
            changes.len()
        );
    }
    result
}

/// Turns an error from [`execute`] into a problem, or `None` if it is harmless. Switches to another
/// VXLAN port if the current one is in use.
pub(super) fn diagnose(
    error: &netlink::Error,
    changes: &[Change],
    desired: &Desired,
    port: &mut VxlanPort,
) -> Option<Problem> {
    let creates_device = |change| matches!(change, &Change::CreateDevice(_));
    match error.errno() {
        // The kernel already deleted the object along with one that it depended on, such as a route
        // with its nexthop. Later errors in the batch may have the same cause. The deletion
        // triggers a resync, which reports any that persist.
        _ if error.is_not_found() => None,
        Some(Errno::EEXIST) if changes.iter().any(creates_device) => {
            let name = rival_device(desired).unwrap_or_else(|| "NAME".to_owned());
            let remedy = format!(
                "another VXLAN device uses this VNI: if its network is no longer in use, remove it with `ip link delete {name}`; otherwise set \"vni\" to another one on all nodes"
            );
            Some(Problem::new("kernel", error).with_remedy(remedy))
        }
        // The device binds its port when it is brought up.
        Some(Errno::EADDRINUSE) => Some(port.replace()),
        _ => Some(netlink_problem(error)),
    }
}

/// The name of another program's VXLAN device with our VNI and port, such as flannel's.
pub(super) fn rival_device(desired: &Desired) -> Option<String> {
    let own = desired.devices.first()?.info;
    // Errors can be ignored here: the failure to create our device is reported anyway.
    let links = Handle::new().and_then(|mut handle| handle.links()).ok()?;
    links
        .into_iter()
        .filter(|link| {
            link.vxlan
                .is_some_and(|other| other.vni == own.vni && other.port == own.port)
        })
        .map(|link| link.name)
        .find(|name| !DEVICES.contains(&name.as_str()))
}
