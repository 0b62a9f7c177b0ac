//! Keeps the bridge from flooding one pod's unicast frames to the other pods.
//!
//! After five minutes without traffic from a MAC, a bridge forgets which port the MAC is on, and
//! floods the frames for it to all ports. If the source check ties a pod to one MAC, we avoid this:
//! we *pin* the MAC with a static FDB entry, and turn off unicast flooding on the pod's port. A pod
//! that may use other MACs still needs flooding.

use cni::{Call, Result, identity};
use netlink::{Handle, Mac, Request, link, pin_to_port};

use super::conf::BridgeConf;
use super::description::container_mac;
use super::mark::is_own;
use crate::shared::error::kernel;
use crate::shared::host_links::HostLinks;
use crate::shared::source_check;

/// Whether the pod is tied to one MAC. If so, and if Heddle created the bridge, the pod's port
/// needs no flooding.
pub fn is_unneeded(conf: &BridgeConf) -> bool {
    conf.source_check.is_some() && !conf.exemption.is_unchecked && conf.exemption.macs.is_empty()
}

/// Adds the static FDB entry for a new pod. `is_checked` says whether the source check is in force,
/// which the kernel may not support. If it is not, this also turns flooding back on for the port.
pub fn pin(host: &mut Handle, port: &str, index: u32, mac: Mac, is_checked: bool) -> Result<()> {
    let mut requests = vec![pin_to_port(mac, index)];
    if !is_checked {
        requests.push(request(port, true));
    }
    host.execute(requests).map_err(kernel)
}

/// Builds the request that turns unicast flooding on or off for a port.
fn request(port: &str, flood: bool) -> Request {
    let settings = link::BridgePort {
        flood: Some(flood),
        ..link::BridgePort::default()
    };
    settings.request(port)
}

/// Pins a running pod's MAC and turns off flooding on its port, if its ADD left flooding on. `call`
/// is the record of that ADD.
///
/// # Errors
/// If the record is invalid, or the kernel refuses the change.
pub fn stop(host: &mut Handle, call: &Call, links: &HostLinks) -> Result<()> {
    let conf = BridgeConf::from_call(call)?;
    let Some(port) = links.get(&identity::host_link_name(&call.attachment)) else {
        return Ok(());
    };
    let is_flooded = port.port.is_some_and(|settings| settings.flood);
    if !is_flooded || !is_unneeded(&conf) || !links.get(&conf.bridge).is_some_and(is_own) {
        return Ok(());
    }
    let mut requests = vec![pin_to_port(container_mac(call)?, port.index)];
    if !source_check::is_unavailable() {
        requests.push(request(&port.name, false));
    }
    // Ignore a missing port, because the pod may just have been deleted.
    host.execute_ignoring(requests, netlink::Error::is_not_found)
        .map_err(kernel)
}
