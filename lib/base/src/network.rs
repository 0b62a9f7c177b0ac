//! Address arithmetic, and infallible constructors for [`IpNetwork`].

use std::net::IpAddr;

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

pub fn overlap(a: IpNetwork, b: IpNetwork) -> bool {
    a.is_ipv4() == b.is_ipv4() && (a.contains(b.network()) || b.contains(a.network()))
}

/// Clears the host bits: `10.0.0.0/24` for `10.0.0.7/24`.
pub fn subnet_of(address: IpNetwork) -> IpNetwork {
    with_prefix(address.network(), address.prefix())
}

/// `0.0.0.0/0` or `::/0`, the destination of a default route.
pub fn all_addresses(family: IpFamily) -> IpNetwork {
    with_prefix(family.unspecified(), 0)
}

/// Converts an address to an integer. This is the inverse of [`IpFamily::address`].
pub fn address_number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// The smallest set of CIDRs that covers exactly the range from `first` to `last`, inclusive. Both
/// addresses are given as integers.
pub fn networks_between(family: IpFamily, first: u128, last: u128) -> Vec<IpNetwork> {
    let bits = u32::from(family.bits());
    let mut networks = Vec::new();
    let mut next = Some(first);
    while let Some(start) = next.filter(|start| *start <= last) {
        let last_address = |host_bits: u32| start | host_mask(host_bits);
        // Find the largest CIDR that begins at `start` and ends within the range.
        let mut host_bits = start.trailing_zeros().min(bits);
        while last_address(host_bits) > last {
            host_bits -= 1;
        }
        let prefix = (bits - host_bits) as u8;
        networks.push(with_prefix(family.address(start), prefix));
        next = last_address(host_bits).checked_add(1);
    }
    networks
}

/// A mask with the lowest `host_bits` bits set. Works for up to 128 bits.
fn host_mask(host_bits: u32) -> u128 {
    1u128
        .checked_shl(host_bits)
        .map_or(u128::MAX, |size| size - 1)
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
