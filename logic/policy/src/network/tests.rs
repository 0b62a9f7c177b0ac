//! Tests of the arithmetic with CIDRs.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

#[test]
fn cidr_parsing_matches_the_api_server() {
    let valid = [
        ("10.0.0.7/8", "10.0.0.0/8"),
        ("010.0.0.0/08", "10.0.0.0/8"),
        ("0.0.0.0/0", "0.0.0.0/0"),
        ("2001:db8::1/32", "2001:db8::/32"),
    ];
    for (text, expected) in valid {
        let network = parse(text).map(|network| network.to_string());
        assert_eq!(network.as_deref(), Some(expected));
    }
    let invalid = [
        "",
        "10.0.0.0",
        "10.0.0.0/",
        "10.0.0.0/33",
        "10.0.0.0/+8",
        "10.0.0.0/255.0.0.0",
        "10.0.0/8",
        "10..0.0/8",
        "::/129",
    ];
    for text in invalid {
        assert_eq!(parse(text), None, "{text}");
    }
}

#[test]
fn two_halves_merge_into_the_whole_address_space() {
    let block = |cidr: &str| (cidr.parse().unwrap(), Vec::new());
    let halves = ["0.0.0.0/1", "128.0.0.0/1", "::/1", "8000::/1"].map(block);
    let networks = union(&halves).into_iter();
    let networks: Vec<_> = networks.map(|network| network.to_string()).collect();
    assert_eq!(networks, ["0.0.0.0/0", "::/0"]);
}

/// The IPv4 or IPv6 address that ends with `last`, and otherwise consists of ones.
fn address(is_ipv6: bool, last: u8) -> IpAddr {
    match is_ipv6 {
        false => IpAddr::from([255, 255, 255, last]),
        true => IpAddr::V6((u128::MAX << 8 | u128::from(last)).into()),
    }
}

/// CIDRs at the end of the address space, where overflows are possible.
fn cidr() -> impl Strategy<Value = IpNetwork> {
    (any::<bool>(), any::<u8>(), 0..=8u8).prop_map(|(is_ipv6, last, bits)| {
        let length = if is_ipv6 { 128 } else { 32 };
        let network = IpNetwork::new(address(is_ipv6, last), length - bits).unwrap();
        IpNetwork::new(network.network(), network.prefix()).unwrap()
    })
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn union_contains_what_a_block_without_its_exceptions_contains(
        blocks in vec((cidr(), vec(cidr(), 0..4)), 0..5),
    ) {
        let networks = union(&blocks);
        prop_assert!(networks.is_sorted());
        for last in 0..=u8::MAX {
            for address in [false, true].map(|is_ipv6| address(is_ipv6, last)) {
                let expected = blocks.iter().any(|(cidr, except)| {
                    cidr.contains(address) && !except.iter().any(|except| except.contains(address))
                });
                let containing = networks.iter().filter(|network| network.contains(address));
                prop_assert_eq!(containing.count(), usize::from(expected));
                prop_assert_eq!(contain(&networks, address), expected);
            }
        }
    }
}
