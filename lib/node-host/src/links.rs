//! Distinguishes pod links and Heddle's own links from the host's.

use std::net::IpAddr;

use netlink::{Handle, Link};
use node_api::names::{BRIDGE_ALIAS, MULTICAST_DEVICE, is_overlay_device};

/// Whether a link is a pod's port on the bridge with index `bridge`. Every port is, except the
/// multicast VXLAN device.
pub fn is_pod_port(link: &Link, bridge: u32) -> bool {
    link.master == Some(bridge) && link.name != MULTICAST_DEVICE
}

/// This host's addresses, excluding Heddle's own links. Empty if they cannot be read: callers then
/// trust the node's stored identity, as they do before the host has an address.
pub fn host_addresses() -> Vec<IpAddr> {
    read_host_addresses().unwrap_or_else(|error| {
        tracing::warn!("cannot read the addresses of this host: {error}");
        Vec::new()
    })
}

fn read_host_addresses() -> netlink::Result<Vec<IpAddr>> {
    let mut handle = Handle::new()?;
    let mut own_links = handle.links()?;
    own_links.retain(|link| {
        is_overlay_device(&link.name) || link.alias.as_deref() == Some(BRIDGE_ALIAS)
    });
    let mut addresses = handle.addresses(None)?;
    addresses.retain(|address| own_links.iter().all(|link| link.index != address.index));
    Ok(addresses
        .iter()
        .map(|address| address.network.ip())
        .collect())
}
