//! Address arithmetic.

use std::net::IpAddr;

use ipnetwork::IpNetwork;

/// Whether two networks have addresses in common.
pub fn overlap(a: IpNetwork, b: IpNetwork) -> bool {
    a.is_ipv4() == b.is_ipv4() && (a.contains(b.network()) || b.contains(a.network()))
}

/// The addresses of a pod CIDR at which its node receives packets: those of the VXLAN device and the gateway, and the broadcast address.
pub fn node_addresses(cidr: IpNetwork) -> Vec<IpAddr> {
    let broadcast = cidr.is_ipv4().then(|| cidr.broadcast());
    cidr.iter().take(2).chain(broadcast).collect()
}
