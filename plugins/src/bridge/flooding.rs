//! Keeps the bridge from flooding one pod's unicast frames to the other pods.
//!
//! After five minutes without traffic from a MAC, a bridge forgets which port the MAC is on, and
//! floods the frames for it to all ports. If the source check ties a pod to one MAC, we avoid this:
//! we *pin* the MAC with a static FDB entry, and turn off unicast flooding on the pod's port. A pod
//! that may use other MACs still needs flooding.

use cni::Result;
use netlink::{Handle, Mac, link, pin_to_port};

use super::conf::BridgeConf;
use crate::shared::error::kernel;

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
        let settings = link::BridgePort {
            flood: Some(true),
            ..link::BridgePort::default()
        };
        requests.push(settings.request(port));
    }
    host.execute(requests).map_err(kernel)
}
