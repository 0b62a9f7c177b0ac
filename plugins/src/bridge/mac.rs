//! Pins the MAC of an existing bridge.
//!
//! Until its MAC is set explicitly, a bridge uses the lowest MAC among its ports, so the host's MAC
//! would change as pods come and go. Setting the MAC flushes the bridge's neighbour entries even if
//! the value stays the same (`NETDEV_CHANGEADDR` in net/ipv4/arp.c), so we do it only when
//! necessary.

use std::fs;

use cni::{Call, Result, identity};
use netlink::{Handle, Link, Mac, Neighbour, link};

use super::mark::is_own;
use crate::shared::error::kernel;

/// `NET_ADDR_SET`, include/uapi/linux/netdevice.h.
const ADDRESS_WAS_SET: &str = "3";

/// The bridge's MAC, if it is known to be pinned. Heddle pins the MAC of a bridge that it creates.
pub fn pinned(bridge: &Link) -> Option<Mac> {
    assigned(bridge).filter(|mac| is_own(bridge) || was_set(&bridge.name, *mac))
}

/// Pins the current MAC, or a new one if the bridge has none, then restores the permanent neighbour
/// entries. The caller must hold the exclusive host lock.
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

/// Returns `mac` with its last bit flipped. Older kernels such as 5.10 add a bridge's own FDB entry
/// only when its MAC changes, so a bridge pinned to its initial MAC would not deliver unicast
/// frames to the host.
pub fn other_than(mac: Mac) -> Mac {
    let mut bytes = mac.bytes();
    bytes[5] ^= 1;
    Mac::from(bytes)
}

/// Returns `None` if the MAC is all zeros, which happens when an unpinned bridge loses its last
/// port.
fn assigned(bridge: &Link) -> Option<Mac> {
    bridge.mac.filter(|mac| *mac != Mac::default())
}

/// Only sysfs reveals whether a MAC was set explicitly. It may be showing another network
/// namespace's links, so check that the MAC matches too.
fn was_set(name: &str, mac: Mac) -> bool {
    let has_value = |attribute: &str, value: &str| {
        let text = fs::read_to_string(format!("/sys/class/net/{name}/{attribute}"));
        text.is_ok_and(|text| text.trim() == value)
    };
    has_value("addr_assign_type", ADDRESS_WAS_SET) && has_value("address", &mac.to_string())
}
