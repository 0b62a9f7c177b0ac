//! Detects the host's VPN interfaces, such as Tailscale, WireGuard or ZeroTier.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base::IpFamily;
use ipnetwork::IpNetwork;
use netlink::{Handle, Link};
use node_api::names::is_overlay_device;

/// The kinds of links that VPNs create. A tap device has the kind `tun`, too.
const KINDS: [&str; 8] = [
    "tun",
    "wireguard",
    "amneziawg",
    "ovpn",
    "ovpn-dco",
    "xfrm",
    "vti",
    "vti6",
];
/// Tailscale assigns each host a /32 and a /128 from these ranges (net/tsaddr in its source).
const TAILSCALE_RANGES: [(IpAddr, u8); 2] = [
    (IpAddr::V4(Ipv4Addr::new(100, 64, 0, 0)), 10),
    (
        IpAddr::V6(Ipv6Addr::new(0xfd7a, 0x115c, 0xa1e0, 0, 0, 0, 0, 0)),
        48,
    ),
];

/// Another program's tunnel device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vpn {
    /// The name of the interface.
    pub name: String,
    /// This host's addresses in the VPN.
    pub addresses: Vec<IpNetwork>,
}

impl Vpn {
    /// All VPNs of this host.
    pub fn all(handle: &mut Handle) -> netlink::Result<Vec<Self>> {
        let mut all = Vec::new();
        for link in handle.links()? {
            all.extend(Self::of(handle, &link)?);
        }
        Ok(all)
    }

    /// Returns `None` if the link isn't a tunnel device, or is one of Heddle's own.
    pub fn of(handle: &mut Handle, link: &Link) -> netlink::Result<Option<Self>> {
        if !is_vpn(link) {
            return Ok(None);
        }
        let addresses = handle.addresses(Some(link.index))?;
        let is_link_local = |ip| matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        Ok(Some(Self {
            name: link.name.clone(),
            addresses: addresses
                .iter()
                .map(|address| address.network)
                .filter(|address| !is_link_local(address.ip()))
                .collect(),
        }))
    }

    /// The VPN's address ranges, as inferred from this host's addresses.
    pub fn ranges(&self) -> Vec<IpNetwork> {
        self.addresses
            .iter()
            .filter_map(|address| range_of(*address))
            .collect()
    }

    /// Whether this is Tailscale. Users can change its interface name, and with Headscale its
    /// ranges, so either one is enough.
    pub fn is_tailscale(&self) -> bool {
        let is_tailscale_range =
            |range: &IpNetwork| TAILSCALE_RANGES.contains(&(range.ip(), range.prefix()));
        self.name.starts_with("tailscale") || self.ranges().iter().any(is_tailscale_range)
    }
}

/// Whether a link is another program's tunnel device.
pub fn is_vpn(link: &Link) -> bool {
    link.kind
        .as_deref()
        .is_some_and(|kind| KINDS.contains(&kind))
        && !is_overlay_device(&link.name)
}

/// Returns the subnet that an address belongs to. For a /32 or /128, that is the Tailscale range
/// containing it, or else the surrounding /24 or /64.
pub fn range_of(address: IpNetwork) -> Option<IpNetwork> {
    let ip = address.ip();
    let family = IpFamily::of(ip);
    let prefix = if address.prefix() < family.bits() {
        address.prefix()
    } else {
        let tailscale = TAILSCALE_RANGES
            .into_iter()
            .map(|(ip, prefix)| base::with_prefix(ip, prefix))
            .find(|range| range.contains(ip));
        tailscale.map_or(family.choose(24, 64), |range| range.prefix())
    };
    IpNetwork::new(ip, prefix).ok().map(base::subnet_of)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tailscale_is_recognised_by_its_name_or_its_addresses() {
        for (name, address, expected) in [
            ("tailscale0", "10.99.0.2/32", true),
            ("ts0", "100.90.1.2/32", true),
            ("ts0", "fd7a:115c:a1e0::2/128", true),
            // NetBird uses a part of the same range.
            ("wt0", "100.90.1.2/16", false),
            ("wg0", "10.8.0.2/32", false),
        ] {
            let vpn = Vpn {
                name: name.to_owned(),
                addresses: vec![address.parse().unwrap()],
            };
            assert_eq!(vpn.is_tailscale(), expected, "{name} {address}");
        }
    }

    #[test]
    fn host_address_is_widened_to_its_vpn_range() {
        for (address, expected) in [
            ("10.8.0.2/24", "10.8.0.0/24"),
            ("10.8.0.2/32", "10.8.0.0/24"),
            ("fd08::2/128", "fd08::/64"),
            ("100.90.1.2/16", "100.90.0.0/16"),
            ("100.90.1.2/32", "100.64.0.0/10"),
            ("fd7a:115c:a1e0::2/128", "fd7a:115c:a1e0::/48"),
        ] {
            let range = range_of(address.parse().unwrap()).map(|range| range.to_string());
            assert_eq!(range.as_deref(), Some(expected));
        }
    }
}
