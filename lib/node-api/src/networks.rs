//! Address arithmetic.

use std::net::IpAddr;

use ipnetwork::IpNetwork;

/// Whether all addresses of `inner` are in `outer`.
pub fn contains(outer: IpNetwork, inner: IpNetwork) -> bool {
    outer.prefix() <= inner.prefix() && outer.contains(inner.ip())
}

/// The first of `networks` in the same address family as `other`.
pub fn same_family(networks: &[IpNetwork], other: IpNetwork) -> Option<IpNetwork> {
    networks
        .iter()
        .copied()
        .find(|network| network.is_ipv4() == other.is_ipv4())
}

/// The bridge's address in a pod CIDR: the second address, or the only one in a /32 or /128.
pub fn gateway(cidr: IpNetwork) -> IpAddr {
    cidr.iter().nth(1).unwrap_or_else(|| cidr.network())
}

/// A node's own addresses in its pod CIDR: the first (the VXLAN device) and the second (the
/// gateway).
pub fn overlay_addresses(cidr: IpNetwork) -> impl Iterator<Item = IpAddr> {
    cidr.iter().take(2)
}

/// The addresses in a pod CIDR at which the node itself receives packets: the VXLAN device's
/// address, the gateway, and the IPv4 broadcast address.
pub fn node_addresses(cidr: IpNetwork) -> Vec<IpAddr> {
    let mut addresses: Vec<IpAddr> = overlay_addresses(cidr).collect();
    if cidr.is_ipv4() {
        addresses.push(cidr.broadcast());
    }
    addresses
}
