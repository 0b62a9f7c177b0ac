//! Keeps WireGuard's padding from making a packet too long for its path.
//!
//! WireGuard pads a packet to a multiple of 16 bytes, up to the MTU of the packet's route
//! (`calculate_skb_padding` in drivers/net/wireguard/send.c). A packet on the fast path has no
//! route, so WireGuard pads it up to the device's MTU. If the route's MTU is lower, the underlay
//! may have to fragment the result.

use std::net::IpAddr;

use foreign_rules::Interface;
use netlink::Handle;
use node_api::names::{NODE_MARK, TUNNELS};

const BLOCK: u32 = 16;

/// The length of the longest packet that the programs may send to `destination` on the link `to`.
/// Returns `None` if padding cannot make a packet exceed the route's MTU.
pub(super) fn length_limit(
    handle: &mut Handle,
    to: &Interface,
    destination: IpAddr,
) -> netlink::Result<Option<u16>> {
    if !TUNNELS.contains(&to.name.as_str()) {
        return Ok(None);
    }
    // With the mark, a peer's underlay address is routed through the tunnel. Routes to pod
    // addresses ignore the mark.
    let route = handle.route_for_mark(destination, NODE_MARK)?;
    let Some(route_mtu) = route.and_then(|route| route.mtu) else {
        return Ok(None);
    };
    let device = handle.link_by_index(to.index)?;
    Ok(device.and_then(|device| limit_for(route_mtu, device.mtu)))
}

/// Like [`length_limit`], for a route and a WireGuard device with these MTUs.
pub(super) fn limit_for(route_mtu: u32, device_mtu: u32) -> Option<u16> {
    let padded = route_mtu.next_multiple_of(BLOCK).min(device_mtu);
    if padded <= route_mtu {
        return None;
    }
    u16::try_from(route_mtu - route_mtu % BLOCK).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_padding_beyond_the_route_limits_the_length() {
        assert_eq!(limit_for(1420, 1440), Some(1408));
        assert_eq!(limit_for(1412, 1420), Some(1408));
        assert_eq!(limit_for(1360, 1440), None);
        assert_eq!(limit_for(1340, 1340), None);
    }
}
