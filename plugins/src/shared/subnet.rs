//! Address arithmetic.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base::IpFamily;
use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};

/// `0.0.0.0/0`, the destination of an IPv4 default route.
pub const ANY_V4: IpNetwork = v4(Ipv4Addr::UNSPECIFIED, 0);
/// `::/0`, the destination of an IPv6 default route.
pub const ANY_V6: IpNetwork = v6(Ipv6Addr::UNSPECIFIED, 0);
/// IPv4 loopback addresses (RFC 1122, section 3.2.1.3).
pub const LOOPBACK_V4: IpNetwork = v4(Ipv4Addr::new(127, 0, 0, 0), 8);
/// IPv4 multicast addresses (RFC 5771).
pub const MULTICAST_V4: IpNetwork = v4(Ipv4Addr::new(224, 0, 0, 0), 4);
/// The limited broadcast address (RFC 919, section 7).
pub const BROADCAST_V4: IpNetwork = v4(Ipv4Addr::BROADCAST, 32);
/// IPv6 link-local addresses (RFC 4291, section 2.4).
pub const LINK_LOCAL_V6: IpNetwork = v6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 10);
/// IPv6 multicast addresses (RFC 4291, section 2.7).
pub const MULTICAST_V6: IpNetwork = v6(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0), 8);

const fn v4(address: Ipv4Addr, prefix: u8) -> IpNetwork {
    match Ipv4Network::new_checked(address, prefix) {
        Some(network) => IpNetwork::V4(network),
        None => unreachable!(),
    }
}

const fn v6(address: Ipv6Addr, prefix: u8) -> IpNetwork {
    match Ipv6Network::new_checked(address, prefix) {
        Some(network) => IpNetwork::V6(network),
        None => unreachable!(),
    }
}

/// The first host address in the subnet of `address`: the network address plus one.
pub fn first_host(address: IpNetwork) -> IpAddr {
    match address.network() {
        IpAddr::V4(network) => Ipv4Addr::from(u32::from(network).saturating_add(1)).into(),
        IpAddr::V6(network) => Ipv6Addr::from(u128::from(network).saturating_add(1)).into(),
    }
}

/// Whether the prefix covers a single address (`/32` or `/128`).
pub fn is_host(address: IpNetwork) -> bool {
    address.prefix() == IpFamily::of(address.ip()).bits()
}

pub fn is_ipv6_link_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local())
}

pub fn same_family(a: IpAddr, b: IpAddr) -> bool {
    a.is_ipv4() == b.is_ipv4()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_host_is_network_address_plus_one() {
        assert_eq!(
            first_host("10.1.2.77/24".parse().unwrap()).to_string(),
            "10.1.2.1"
        );
        assert_eq!(
            first_host("fd00:1::7/64".parse().unwrap()).to_string(),
            "fd00:1::1"
        );
    }
}
