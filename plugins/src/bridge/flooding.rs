//! Keeps a pod's unicast frames from the other pods.
//!
//! A bridge forgets the port of a silent MAC after five minutes, and then copies its frames to all
//! ports. The source check fixes a pod's MAC, so the pod gets a static FDB entry instead, and its
//! port receives no such copies. A pod that may use other MACs depends on them.

use cni::{Call, Result, identity};
use netlink::{Handle, Mac, Request, link, pin_to_port};

use super::conf::BridgeConf;
use super::description::container_mac;
use super::mark::is_own;
use crate::shared::error::kernel;
use crate::shared::host_links::HostLinks;
use crate::shared::source_check;

/// Whether a port of Heddle's own bridge can do without the copies.
pub fn is_unneeded(conf: &BridgeConf) -> bool {
    conf.source_check.is_some() && !conf.exemption.is_unchecked && conf.exemption.macs.is_empty()
}

/// Adds the FDB entry of a new pod. Unless its sources are checked, as on a kernel without that
/// feature, the pod gets the copies after all.
pub fn pin(host: &mut Handle, port: &str, index: u32, mac: Mac, is_checked: bool) -> Result<()> {
    let mut requests = vec![pin_to_port(mac, index)];
    if !is_checked {
        requests.push(request(port, true));
    }
    host.execute(requests).map_err(kernel)
}

/// Turns the copies on or off for a port.
fn request(port: &str, flood: bool) -> Request {
    let settings = link::BridgePort {
        flood: Some(flood),
        ..link::BridgePort::default()
    };
    settings.request(port)
}

/// Protects the port of a recorded ADD, if it was added without that.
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
    // The pod may just have been deleted.
    host.execute_ignoring(requests, netlink::Error::is_not_found)
        .map_err(kernel)
}
