//! Finds the uplink.

use netlink::Handle;
use node_api::names::DEVICE;

/// The index of the link that has the first VXLAN device's local address.
pub fn find_uplink(route: &mut Handle) -> netlink::Result<Option<u32>> {
    let local = route.link(DEVICE)?.and_then(|device| device.vxlan?.local);
    let mut addresses = route.addresses(None)?.into_iter();
    Ok(addresses
        .find(|address| Some(address.network.ip()) == local)
        .map(|address| address.index))
}
