use proptest::prelude::*;

use super::*;
use crate::TunnelKeys;

/// A node, as it sees itself.
#[derive(Clone, Debug)]
struct Host {
    address: IpAddr,
    trust: Trust,
    has_key: bool,
}

/// Builds a host with the addresses in `endpoints`. Its traffic to the other host uses the last
/// address.
fn host(endpoints: &[&str], settings: &str, vpn_ranges: &[&str]) -> Host {
    let config: Config = toml::from_str(settings).unwrap();
    let endpoints: Vec<IpAddr> = endpoints.iter().map(|ip| ip.parse().unwrap()).collect();
    let vpn_ranges: Vec<_> = vpn_ranges.iter().map(|it| it.parse().unwrap()).collect();
    Host {
        address: *endpoints.last().unwrap(),
        trust: Trust::new(&config, &endpoints, &vpn_ranges),
        has_key: true,
    }
}

fn at(address: &str) -> Host {
    host(&[address], "", &[])
}

fn without_key(host: Host) -> Host {
    Host {
        has_key: false,
        ..host
    }
}

fn sends_plain(from: &Host, to: &Host) -> bool {
    let peer = Node {
        name: "peer".into(),
        endpoints: vec![to.address],
        vtep_mac: [0; 6],
        pod_cidrs: Vec::new(),
        tunnel_keys: to.has_key.then(TunnelKeys::default),
        is_trusting: to.trust.is_trusting(),
    };
    let addresses = AddressPair {
        own: from.address,
        peer: to.address,
    };
    from.trust
        .encryption_cause(&peer, Some(addresses))
        .is_none()
}

#[test]
fn only_pairs_inside_trusted_networks_are_plain() {
    const PLAIN: [bool; 2] = [true; 2];
    const ENCRYPTED: [bool; 2] = [false; 2];
    let lan = || at("192.168.1.2");
    let with = |address, settings| host(&[address], settings, &[]);
    let on_vpn = |address| host(&[address], "", &["100.64.0.0/10"]);
    let over_ipv6 = |ipv4, ipv6| host(&[ipv4, ipv6], "", &[]);
    let native = |address| with(address, "routing = 'native'");
    let bgp = |address| with(address, "[bgp]\nasn = 1\npeers = []");
    let listing = |address| with(address, "trusted_networks = ['203.0.113.0/24']");
    for (case, a, b, expected) in [
        ("one LAN", lan(), at("192.168.1.3"), PLAIN),
        (
            "routed private networks",
            at("10.0.0.2"),
            at("172.31.0.2"),
            PLAIN,
        ),
        ("unique local IPv6", at("fd00::2"), at("fc00::3"), PLAIN),
        (
            "only global IPv6",
            over_ipv6("192.168.1.2", "2001:db8:1::2"),
            over_ipv6("192.168.2.2", "2001:db8:2::2"),
            ENCRYPTED,
        ),
        ("public uplink", lan(), at("203.0.113.2"), ENCRYPTED),
        (
            "two servers",
            at("203.0.113.2"),
            at("203.0.113.3"),
            ENCRYPTED,
        ),
        (
            "next to a private range",
            lan(),
            at("172.32.0.2"),
            ENCRYPTED,
        ),
        (
            "carrier-grade NAT",
            at("100.64.0.2"),
            at("100.64.0.3"),
            ENCRYPTED,
        ),
        (
            "the same addresses in a VPN",
            on_vpn("100.64.0.2"),
            on_vpn("100.99.0.3"),
            PLAIN,
        ),
        ("that VPN and a LAN", on_vpn("100.64.0.2"), lan(), ENCRYPTED),
        (
            "a private VPN and a LAN",
            host(&["10.8.0.2"], "", &["10.8.0.0/24"]),
            lan(),
            PLAIN,
        ),
        (
            "hidden in a like network",
            lan(),
            with("192.168.1.3", "public_address = 'none'"),
            ENCRYPTED,
        ),
        (
            "public address, same site",
            lan(),
            with("192.168.1.3", "public_address = 'auto'"),
            PLAIN,
        ),
        (
            "one end requires it",
            lan(),
            with("192.168.1.3", "encryption = 'required'"),
            ENCRYPTED,
        ),
        (
            "one end trusts nothing",
            lan(),
            with("192.168.1.3", "trusted_networks = []"),
            ENCRYPTED,
        ),
        (
            "listed public range",
            listing("203.0.113.2"),
            listing("203.0.113.3"),
            PLAIN,
        ),
        (
            "native routing",
            native("203.0.113.2"),
            native("198.51.100.2"),
            PLAIN,
        ),
        ("BGP", bgp("203.0.113.2"), bgp("203.0.113.3"), ENCRYPTED),
        (
            "no keys, private",
            without_key(lan()),
            without_key(at("10.0.0.2")),
            PLAIN,
        ),
        (
            "no keys, public",
            without_key(lan()),
            without_key(at("203.0.113.2")),
            ENCRYPTED,
        ),
        // The second node refuses the first one's plain packets, so the pair has no path.
        (
            "only one list covers the other",
            lan(),
            with("10.0.0.2", "trusted_networks = ['10.0.0.0/8']"),
            [true, false],
        ),
    ] {
        assert_eq!(
            [sends_plain(&a, &b), sends_plain(&b, &a)],
            expected,
            "{case}"
        );
    }
}

#[test]
fn peer_behind_another_router_is_judged_by_its_public_address() {
    let own = host(&["192.168.1.2"], "public_address = 'auto'", &[]);
    let peer = Host {
        address: [203, 0, 113, 7].into(),
        ..own.clone()
    };
    assert!(peer.trust.is_trusting() && !sends_plain(&own, &peer));
}

const ADDRESSES: [&str; 6] = [
    "10.0.0.2",
    "192.168.1.2",
    "100.64.0.2",
    "203.0.113.2",
    "fd00::2",
    "2001:db8::2",
];
const RANGES: [&str; 6] = [
    "10.0.0.0/8",
    "192.168.1.0/24",
    "100.64.0.0/10",
    "203.0.113.0/24",
    "0.0.0.0/0",
    "::/0",
];

/// Generates the settings that decide which networks a node trusts.
fn lists() -> impl Strategy<Value = String> {
    prop_oneof![
        Just(String::new()),
        Just("routing = 'native'".to_owned()),
        prop::sample::subsequence(&RANGES, 0..=3)
            .prop_map(|ranges| format!("trusted_networks = {ranges:?}")),
    ]
}

fn hosts(list: String) -> impl Strategy<Value = Host> {
    let endpoints = prop::sample::subsequence(&ADDRESSES, 1..=2);
    let more = prop::sample::select(&[
        "",
        "",
        "",
        "encryption = 'required'",
        "public_address = 'none'",
    ]);
    (endpoints, more, any::<bool>()).prop_map(move |(endpoints, more, has_key)| {
        let host = host(&endpoints, &format!("{list}\n{more}"), &[]);
        // An exposed node runs WireGuard from the start.
        let has_key = has_key || !host.trust.is_trusting();
        Host { has_key, ..host }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn nodes_with_the_same_list_agree(
        (a, b) in lists().prop_flat_map(|list| (hosts(list.clone()), hosts(list)))
    ) {
        prop_assert_eq!(sends_plain(&a, &b), sends_plain(&b, &a));
    }

    /// Two nodes with different `trusted_networks` may disagree. Even so, a node only sends plain
    /// packets if both nodes are trusting and the sender's list covers both addresses.
    #[test]
    fn different_lists_send_nothing_plain_to_an_exposed_node_or_an_untrusted_address(
        a in lists().prop_flat_map(hosts),
        b in lists().prop_flat_map(hosts),
    ) {
        if sends_plain(&a, &b) {
            prop_assert!(a.trust.is_trusting() && b.trust.is_trusting());
            prop_assert!(a.trust.covers(a.address) && a.trust.covers(b.address));
        }
    }
}
