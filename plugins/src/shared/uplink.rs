//! The uplink: the link that carries the host's default route.

use cni::{AddResult, Result};
use netlink::{Handle, Link, RouteFilter};

use crate::shared::error::kernel;
use crate::shared::keys::MAX_MTU;

/// MTU if the host has no suitable uplink, in bytes (Ethernet).
const FALLBACK_MTU: u32 = 1500;
/// Below this MTU, the kernel removes IPv6 from a link (RFC 8200, section 5).
pub const MIN_IPV6_MTU: u32 = 1280;

/// The link of the default route with the lowest metric, IPv4 before IPv6; `None` without a default
/// route.
pub fn link(handle: &mut Handle) -> Result<Option<Link>> {
    let routes = handle.routes(RouteFilter::MAIN).map_err(kernel)?;
    let default = routes
        .iter()
        .filter(|route| route.dst.prefix() == 0)
        .min_by_key(|route| (route.dst.is_ipv6(), route.priority));
    match default.and_then(|route| route.dev) {
        Some(index) => handle.link_by_index(index).map_err(kernel),
        None => Ok(None),
    }
}

/// The uplink's MTU in bytes. This is the default for pods, because larger packets would be
/// fragmented or dropped.
pub fn mtu(handle: &mut Handle) -> Result<u32> {
    let mtu = link(handle)?.map(|uplink| uplink.mtu);
    // The MTU of `lo` is too large for an Ethernet device.
    let usable = mtu.filter(|mtu| *mtu <= MAX_MTU);
    Ok(usable.unwrap_or(FALLBACK_MTU))
}

/// Whether `result` has an IPv6 address and `mtu` is too small for IPv6.
pub fn is_too_small(mtu: u32, result: &AddResult) -> bool {
    mtu < MIN_IPV6_MTU && result.ips.iter().any(|ip| ip.address.is_ipv6())
}
