//! Pins the MAC of an existing bridge.
//!
//! Until its MAC is set, a bridge takes the lowest one of its ports, so the host's MAC would change
//! as pods come and go. Setting it flushes the bridge's neighbours, even if the MAC stays the same
//! (`NETDEV_CHANGEADDR` in net/ipv4/arp.c), so it is set only if necessary.

use std::fs;

use cni::{Call, Result, identity};
use netlink::{Handle, Link, Mac, Neighbour, link};

use super::device::is_own;
use crate::shared::error::kernel;

/// `NET_ADDR_SET`, include/uapi/linux/netdevice.h.
const ADDRESS_WAS_SET: &str = "3";

/// The bridge's MAC, if it is known to be pinned. Heddle pins the MAC of a bridge that it creates.
pub fn pinned(bridge: &Link) -> Option<Mac> {
    assigned(bridge).filter(|mac| is_own(bridge) || was_set(&bridge.name, *mac))
}

/// Pins the current MAC, or a new one if the bridge has none, and restores the permanent
/// neighbours. The caller must hold the exclusive lock of the host.
pub fn pin(host: &mut Handle, call: &Call, bridge: &Link) -> Result<Mac> {
    let derived = || Mac::from(identity::mac(&call.attachment, "bridge"));
    let mac = assigned(bridge).unwrap_or_else(derived);
    let neighbours = host.neighbours(bridge.index).map_err(kernel)?;
    let links = host.links().map_err(kernel)?;
    let has_port = links.iter().any(|port| port.master == Some(bridge.index));
    let mut requests = Vec::new();
    if !has_port {
        requests.push(link::set_mac(bridge.index, other_than(mac)));
    }
    requests.push(link::set_mac(bridge.index, mac));
    requests.extend(neighbours.iter().map(Neighbour::replace));
    host.execute(requests).map_err(kernel)?;
    Ok(mac)
}

/// A similar MAC. Older kernels, such as 5.10, add a bridge's own FDB entry only when its MAC
/// changes, so a bridge that is pinned to its initial MAC would pass no unicast frame to the host.
pub fn other_than(mac: Mac) -> Mac {
    let mut bytes = mac.bytes();
    bytes[5] ^= 1;
    Mac::from(bytes)
}

/// `None` if the MAC is zero, as it is after the last port of an unpinned bridge has left.
fn assigned(bridge: &Link) -> Option<Mac> {
    bridge.mac.filter(|mac| *mac != Mac::default())
}

/// Only sysfs tells whether a MAC was set. It may show the links of another network namespace, so
/// the MAC must match too.
fn was_set(name: &str, mac: Mac) -> bool {
    let has_value = |attribute: &str, value: &str| {
        let text = fs::read_to_string(format!("/sys/class/net/{name}/{attribute}"));
        text.is_ok_and(|text| text.trim() == value)
    };
    has_value("addr_assign_type", ADDRESS_WAS_SET) && has_value("address", &mac.to_string())
}
