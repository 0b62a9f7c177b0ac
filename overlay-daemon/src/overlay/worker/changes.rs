//! Sends changes of links, routes and neighbours to the kernel, and explains its errors.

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
/// Limits the memory for requests, which the allocator would keep.
const MAX_ENCODED_CHANGES: usize = 1000;

/// Sends all changes, also those after a failed one, and returns the first error.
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

/// The problem for an error of [`execute`]; `None` if it is harmless. Replaces the VXLAN port if it
/// is in use.
pub(super) fn diagnose(
    error: &netlink::Error,
    changes: &[Change],
    desired: &Desired,
    port: &mut VxlanPort,
) -> Option<Problem> {
    let creates_device = |change| matches!(change, &Change::CreateDevice(_));
    match error.errno() {
        // The kernel deleted the object together with one that it depended on, such as a route with
        // its nexthop. Later errors of the batch can have the same cause. The resync after that
        // deletion reports those that persist.
        _ if error.is_not_found() => None,
        Some(Errno::EEXIST) if changes.iter().any(creates_device) => {
            let name = rival_device(desired).unwrap_or_else(|| "NAME".to_owned());
            let remedy = format!(
                "another VXLAN device uses this VNI: if its network is no longer in use, remove it with `ip link delete {name}`; otherwise set \"vni\" to another one on all nodes"
            );
            Some(Problem::new("kernel", error).with_remedy(remedy))
        }
        // The device opens its port when it is set up.
        Some(Errno::EADDRINUSE) => Some(port.replace()),
        _ => Some(netlink_problem(error)),
    }
}

/// The name of another program's VXLAN device with our VNI and port, such as flannel's.
pub(super) fn rival_device(desired: &Desired) -> Option<String> {
    let own = desired.devices.first()?.info;
    // The failure to create our device is reported in any case.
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
