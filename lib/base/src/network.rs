//! Infallible constructors for [`IpNetwork`].

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;

use crate::IpFamily;

/// Combines an address with a prefix length, keeping the host bits: `10.0.0.7/24`.
///
/// The prefix length must be valid for the address family, for example a constant or the length of
/// another network in that family. Use [`IpNetwork::new`] for unvalidated input. A length that is
/// too large fails an assertion in debug builds, and otherwise yields the single address.
pub fn with_prefix(address: IpAddr, prefix: u8) -> IpNetwork {
    debug_assert!(
        prefix <= IpFamily::of(address).bits(),
        "invalid prefix length in {address}/{prefix}"
    );
    IpNetwork::new(address, prefix).unwrap_or(address.into())
}

/// Clears the host bits: `10.0.0.0/24` for `10.0.0.7/24`.
pub fn subnet_of(address: IpNetwork) -> IpNetwork {
    with_prefix(address.network(), address.prefix())
}

/// `0.0.0.0/0` or `::/0`, the destination of a default route.
pub fn all_addresses(family: IpFamily) -> IpNetwork {
    let unspecified = family.choose(Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into());
    with_prefix(unspecified, 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subnet_has_no_host_bits() {
        let subnet = subnet_of("10.1.2.77/24".parse().unwrap());
        assert_eq!(subnet.to_string(), "10.1.2.0/24");
    }
}
