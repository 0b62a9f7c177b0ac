//! Tests of the validation: invalid data never reaches the desired kernel state.

use super::*;
use crate::names::vtep_mac;
use crate::view::View;

fn cluster_cidrs() -> [IpNetwork; 2] {
    ["10.32.0.0/16", "fd32::/48"].map(|range| range.parse().unwrap())
}

fn node(endpoint: &str, cidr: &str) -> Arc<Node> {
    Arc::new(Node {
        name: "n".into(),
        endpoints: vec![endpoint.parse().unwrap()],
        vtep_mac: vtep_mac("n"),
        pod_cidrs: vec![cidr.parse().unwrap()],
        tunnel_keys: None,
        is_trusting: false,
    })
}

#[test]
fn invalid_values_are_rejected() {
    let good = node("192.0.2.1", "10.32.1.0/24");
    assert_eq!(validate(good.clone(), &cluster_cidrs()), Ok(good.clone()));
    // Routes have no host bits.
    let bits = validate(node("192.0.2.1", "10.32.1.7/24"), &cluster_cidrs()).unwrap();
    assert_eq!(bits, good);
    for (endpoint, cidr) in [
        ("0.0.0.0", "10.32.1.0/24"),
        ("127.0.0.1", "10.32.1.0/24"),
        ("224.0.0.1", "10.32.1.0/24"),
        ("169.254.1.1", "10.32.1.0/24"),
        ("255.255.255.255", "10.32.1.0/24"),
        ("fe80::1", "10.32.1.0/24"),
        ("::ffff:192.0.2.1", "10.32.1.0/24"),
        ("10.32.7.7", "10.32.1.0/24"),
        ("192.0.2.1", "0.0.0.0/0"),
        ("192.0.2.1", "::/0"),
        ("192.0.2.1", "10.0.0.0/8"),
        ("192.0.2.1", "192.0.2.0/24"),
        ("192.0.2.1", "ff00::/64"),
    ] {
        let result = validate(node(endpoint, cidr), &cluster_cidrs());
        assert!(result.is_err(), "{endpoint} {cidr}");
    }
    for vtep_mac in [[0; 6], [0xff; 6], [1, 0, 0x5e, 0, 0, 1]] {
        let of = Node {
            vtep_mac,
            ..Node::clone(&good)
        };
        assert!(
            validate(of.into(), &cluster_cidrs()).is_err(),
            "{vtep_mac:?}"
        );
    }
}

#[test]
fn overlapping_cidrs_are_a_conflict() {
    let of = |name: &str, host: &str, cidr: &str| Node {
        name: name.into(),
        vtep_mac: vtep_mac(name),
        ..Node::clone(&node(host, cidr))
    };
    let view = View::new(
        [
            of("a", "192.0.2.1", "10.32.1.0/24"),
            of("b", "192.0.2.2", "10.32.0.0/20"),
            of("c", "192.0.2.3", "10.32.1.128/25"),
            of("d\u{1b}[2J", "192.0.2.4", "10.32.99.0/24"),
        ],
        &cluster_cidrs(),
    );
    assert_eq!(view.nodes().count(), 1);
    let conflicts: Vec<_> = view.conflicts().collect();
    assert!(
        conflicts[0]
            .1
            .to_string()
            .contains("overlaps 10.32.1.0/24 of a")
    );
    assert!(
        conflicts[1]
            .1
            .to_string()
            .contains("overlaps 10.32.1.0/24 of a")
    );
    assert!(conflicts[2].0.starts_with("d\\u{1b}"), "{conflicts:?}");
}
