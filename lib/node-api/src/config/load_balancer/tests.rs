use std::net::Ipv4Addr;
use std::path::Path;

use proptest::prelude::*;

use super::*;

const BGP: &str = "bgp = {asn = 64512, peers = [{address = '192.0.2.1', asn = 64500}]}";

fn load(lines: &str) -> Result<Config, Problem> {
    let text = format!(
        "node_name = 'n1'\nmembership = 'kubernetes'\ncluster_cidrs = ['10.244.0.0/16']\n{lines}"
    );
    Config::parse(
        &text,
        Path::new("heddle.toml"),
        toml::Table::new(),
        Vec::new,
    )
}

#[test]
fn mistakes_name_key_and_value() {
    let pool = |addresses: &str| format!("pools = [{{name = 'a', addresses = [{addresses}]}}]");
    let second =
        |keys: &str| format!("pools = [{{name = 'a', addresses = ['192.0.2.0/28']}}, {{{keys}}}]");
    let many = (0..=MAX_RANGES)
        .map(|n| format!("'fd00::{n}/128'"))
        .join(",");
    for (table, expected) in [
        (
            "pools = []".to_owned(),
            "\"load_balancer.pools\": there are none",
        ),
        (
            "pools = {name = 'a'}".to_owned(),
            "example is [[load_balancer.pools]]",
        ),
        (pool(""), "the pool \"a\" has none"),
        (pool("'192.0.2.7'"), "\"192.0.2.7\" is not a range"),
        (pool("'192.0.2.7-9'"), "\"192.0.2.7-9\" is not a range"),
        (pool("'192.0.2.7/24'"), "has host bits: write 192.0.2.0/24"),
        (pool("'192.0.2.9-192.0.2.7'"), "write 192.0.2.7-192.0.2.9"),
        (pool("'192.0.2.9-fd00::1'"), "both families"),
        (pool("'::/0'"), "special purpose"),
        (pool("'223.255.255.255-224.0.0.0'"), "special purpose"),
        (pool("'10.0.0.0/8'"), "overlaps 10.244.0.0/16"),
        (pool(&many), "the pools have 257 ranges"),
        (
            second("name = 'b', addresses = ['192.0.2.15-192.0.2.20']"),
            "of the pool \"a\" overlaps",
        ),
        (
            second("name = 'a', addresses = ['fd00::/64']"),
            "\"a\" occurs twice",
        ),
        (
            second("name = 'b c', addresses = ['fd00::/64']"),
            "\"b c\" is not a valid name",
        ),
        (
            second("name = 'b', addresses = ['fd00::/64'], announce = 'bgp'"),
            "no table [bgp]",
        ),
        (
            second("name = 'b', addresses = ['fd00::/64'], announce = 'arp'"),
            "one of `layer2`",
        ),
        (
            second("name = 'b', addresses = ['fd00::/64'], namespaces = ['Shop']"),
            "\"Shop\" is not the name of a namespace",
        ),
        (
            second("name = 'b', addresses = ['fd00::/64'], node_selectors = [{'a=b' = ''}]"),
            "is not a label",
        ),
        (
            second("name = 'b', addresses = ['fd00::/64'], interfaces = ['eth*']"),
            "is not the name of an interface",
        ),
        (
            second(
                "name = 'b', addresses = ['fd00::/64'], interfaces = ['eth0'], announce = 'none'",
            ),
            "has no effect",
        ),
        (
            format!("class = ''\n{}", pool("'fd00::/64'")),
            "\"load_balancer.class\"",
        ),
    ] {
        let error = load(&format!("[load_balancer]\n{table}"))
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{table}: {error}");
    }
}

#[test]
fn invalid_keys_of_services_are_named_with_their_value() {
    for (key, value) in [
        ("max_service_elements", "0"),
        ("node_port_addresses", "['127.0.0.0/8']"),
        ("conntrack.udp_seconds", "3000000"),
    ] {
        let error = load(&format!("{key} = {value}")).unwrap_err().to_string();
        assert!(
            error.contains(key) && error.contains(value.trim_matches(['[', '\'', ']'])),
            "{error}"
        );
    }
}

#[test]
fn pools_are_announced_as_configured() {
    let config = load(&format!(
        "{BGP}\nload_balancer.pools = [
            {{name = 'lan', addresses = ['192.0.2.10 - 192.0.2.12']}},
            {{name = 'routed', addresses = ['fd00::/48'], announce = 'bgp'}},
            {{name = 'silent', addresses = ['198.51.100.0/24'], announce = 'none'}}]"
    ))
    .unwrap();
    assert_eq!(
        config.bgp_with_pools().unwrap().services.iter().join(" "),
        "fd00::/48"
    );
    assert_eq!(
        config.pool_networks(Announce::Layer2).iter().join(" "),
        "192.0.2.10/31 192.0.2.12/32"
    );
    let table = config.load_balancer.unwrap();
    let pool_of = |address: &str| Some(table.pool_of(address.parse().unwrap())?.name.as_str());
    assert_eq!(pool_of("192.0.2.12"), Some("lan"));
    assert_eq!(pool_of("192.0.2.13"), None);
    assert_eq!(pool_of("fd00:0:0:ffff::1"), Some("routed"));
}

proptest! {
    #[test]
    fn networks_cover_exactly_the_range(one: u32, other: u32) {
        let (first, last) = (Ipv4Addr::from(one.min(other)), Ipv4Addr::from(one.max(other)));
        let range = AddressRange::try_from(format!("{first}-{last}")).unwrap();
        let mut next = Some(range.first());
        for part in range.networks().map(AddressRange::from) {
            prop_assert_eq!(Some(part.first()), next);
            prop_assert!(range.contains(part.last()));
            next = range.after(part.last());
        }
        prop_assert_eq!(next, None);
    }
}
