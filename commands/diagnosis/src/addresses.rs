//! Helpers for the IP addresses of test packets.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base::IpFamily;
use ipnetwork::IpNetwork;

/// `0.0.0.0` or `::`.
pub fn unspecified(family: IpFamily) -> IpAddr {
    family.choose(Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into())
}

/// The first address in `cidr` that a pod can get, which follows the network address and the
/// gateway. Falls back to the CIDR's own address if the range is too small.
pub fn first_pod(cidr: IpNetwork) -> IpAddr {
    cidr.iter().nth(2).unwrap_or(cidr.ip())
}
