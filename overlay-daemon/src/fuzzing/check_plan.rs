//! Invariants of the desired kernel state for arbitrary nodes.

use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use node_api::Node;
use node_api::config::Config;
use node_api::names::vtep_mac;
use node_api::trust::Trust;
use node_api::view::View;

use crate::overlay::exits::Exits;
use crate::overlay::plan::plan;
use crate::overlay::underlay::{Underlay, UplinkRoute};

/// Configuration of the node `own` in a dual-stack cluster.
pub(super) fn test_config() -> Config {
    let networks = ["10.32.0.0/16", "fd32::/48"].iter();
    Config {
        node_name: "own".into(),
        cluster_cidrs: networks.filter_map(|text| text.parse().ok()).collect(),
        ..Config::default()
    }
}

/// Checks the plan for these nodes: every route is within the cluster CIDRs, every destination is
/// the unicast address of another host, and no two entries overlap.
pub fn check_plan<N: Into<Arc<Node>>>(nodes: Vec<N>) {
    let config = test_config();
    let count = nodes.len();
    let own_address = IpAddr::from([192, 0, 2, 9]);
    let underlay = Underlay {
        index: 2,
        name: "eth0".into(),
        mtu: 1500,
        endpoints: vec![own_address],
        routes: vec![UplinkRoute {
            dst: IpNetwork::from(IpAddr::from([192, 0, 2, 0])),
            is_on_link: true,
            gateway: None,
            mtu: None,
        }],
        vxlan_port: config.vxlan_port,
        uses_vxlan: true,
        vpn: None,
        vpn_routes: Vec::new(),
        plain_links: Default::default(),
        previous_routes: Default::default(),
        exits: Exits::default(),
        is_ipv6_enabled: [true; 2],
        findings: Default::default(),
        trust: Trust::everywhere(),
        tunnels: None,
        handovers: Default::default(),
    };
    let own = Node {
        name: config.node_name.clone(),
        endpoints: vec![own_address],
        vtep_mac: vtep_mac(&config.node_name),
        pod_cidrs: config.cidrs_of_slot(0).into_iter().take(1).collect(),
        tunnel_keys: None,
        is_trusting: false,
    };
    let desired = plan(
        &View::new(nodes, &config.cluster_cidrs),
        &own,
        &underlay,
        &config,
    );
    let routes: Vec<IpNetwork> = desired.routes.keys().copied().collect();
    for (n, route) in routes.iter().enumerate() {
        assert_eq!(route.ip(), route.network());
        let inside =
            |range: &IpNetwork| range.contains(route.ip()) && range.prefix() <= route.prefix();
        assert!(config.cluster_cidrs.iter().any(inside), "{route}");
        for other in routes[n + 1..].iter().chain(&own.pod_cidrs) {
            assert!(!node_api::overlap(*route, *other), "{route} {other}");
        }
        assert!(
            desired
                .nexthops
                .contains_key(&desired.routes[route].nexthop)
        );
    }
    let device = &desired.devices[0];
    for (mac, to) in &device.fdb {
        let is_multicast = mac.bytes()[0] & 1 == 1;
        assert!(!is_multicast && mac.bytes() != [0; 6], "{mac}");
        let is_pod_address = config.cluster_cidrs.iter().any(|range| range.contains(*to));
        assert!(
            is_unicast(*to) && *to != own_address && !is_pod_address,
            "{to}"
        );
    }
    assert_eq!(device.fdb.len(), device.neighbours.len());
    // The number of objects per node is bounded.
    assert!(desired.peers.len() <= count && device.fdb.len() <= count);
    assert!(routes.len() <= 2 * count && desired.nexthops.len() <= 2 * count);
    for name in desired.peers.keys() {
        assert!(!name.chars().any(char::is_control), "{name:?}");
    }
}

/// Whether this is a unicast address of a host; implemented independently of the daemon's
/// validation.
fn is_unicast(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => {
            let [first, second, ..] = v4.octets();
            let is_multicast = (224..240).contains(&first);
            // Linux accepts the reserved addresses from 240.0.0.0 on, and some clouds assign them.
            let is_broadcast = v4.octets() == [255; 4];
            ![0, 127].contains(&first)
                && (first, second) != (169, 254)
                && !is_multicast
                && !is_broadcast
        }
        IpAddr::V6(v6) => {
            let first = v6.segments()[0];
            let is_mapped = u128::from(v6) >> 32 == 0xffff;
            let is_multicast = first >= 0xff00;
            let is_link_local = first & 0xffc0 == 0xfe80;
            let is_unspecified_or_loopback = u128::from(v6) <= 1;
            !is_multicast && !is_link_local && !is_unspecified_or_loopback && !is_mapped
        }
    }
}
