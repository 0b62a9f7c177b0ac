//! Runs the fuzz targets with proptest.

#[path = "../../../fuzz/proptest.rs"]
mod runner;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;
use node_api::Node;
use proptest::prelude::*;

use self::runner::{Change, changed, corpus, targets};
use super::*;

targets! {
    config config, 256;
    dns dns, 500;
    far far, 1000;
    flow_report crate::flows::flow_report, 256;
    groups crate::multicast::fuzz, 1000;
    http http, 128;
    join crate::join::fuzzing::exchange, 128;
    lanes crate::relay::fuzzing::lanes, 1000;
    lines lines, 256;
    node_list node_list, 256;
    nodes_file nodes_file, 256;
    token crate::join::fuzzing::token, 1000;
}

#[test]
fn invalid_call_reports_are_ignored() {
    let name = |n: u32| {
        n.to_string()
            .bytes()
            .map(|digit| char::from(digit + 49))
            .collect::<String>()
    };
    let text: String = (0..10_000)
        .map(|n| format!("{} ADD ok 1\n", name(n)))
        .collect();
    lines(text.as_bytes());
    let mut counter = CallCounter::new(CallDurations::default());
    for line in [
        "a EXEC ok 1",
        "a ADD good 1",
        "A/../b ADD ok 1",
        "a ADD ok -1",
        "a ADD ok 1 2",
        "",
    ] {
        counter.count(line);
    }
    assert_eq!(counter.plugins(), 0);
}

fn address() -> impl Strategy<Value = IpAddr> {
    prop_oneof![
        any::<u32>().prop_map(|bits| Ipv4Addr::from(bits).into()),
        any::<u128>().prop_map(|bits| Ipv6Addr::from(bits).into()),
        (0..4_u8, 0..8_u8).prop_map(|(c, d)| Ipv4Addr::from([192, 0, c, d]).into()),
        (0..4_u8, 0..8_u8).prop_map(|(c, d)| Ipv4Addr::from([10, 32, c, d]).into()),
        (0..4_u16).prop_map(|d| Ipv6Addr::from([0xfd32, 0, 0, d, 0, 0, 0, 0]).into()),
    ]
}

fn any_node() -> impl Strategy<Value = Node> {
    let cidr = (address(), 0..=128_u8).prop_map(|(ip, prefix)| {
        let most = if ip.is_ipv4() { 32 } else { 128 };
        IpNetwork::new(ip, prefix.min(most)).unwrap()
    });
    let mac = prop_oneof![any::<[u8; 6]>(), Just([0; 6]), Just([0xff; 6])];
    let name = prop_oneof!["[a-e]", ".{0,9}"];
    let endpoints = proptest::collection::vec(address(), 0..3);
    let pod_cidrs = proptest::collection::vec(cidr, 0..3);
    (name, endpoints, mac, pod_cidrs).prop_map(|(name, endpoints, vtep_mac, pod_cidrs)| Node {
        name,
        endpoints,
        vtep_mac,
        pod_cidrs,
        tunnel_keys: None,
        is_trusting: false,
    })
}

proptest! {
    #[test]
    fn arbitrary_nodes_result_in_valid_kernel_state(nodes in proptest::collection::vec(any_node(), 0..12)) {
        check_plan(nodes);
    }
}
