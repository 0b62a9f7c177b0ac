//! Nodes whose underlay addresses have different families.

use node_api::trust::Trust;

use super::*;

mod encryption;
mod node_addresses;
use crate::overlay::exits::Exits;
use crate::overlay::underlay::{ProbeFindings, UplinkRoute};

const V4: [&str; 3] = ["192.0.1.11", "192.0.2.12", "192.0.2.13"];
const V6: [&str; 3] = ["fd00:1::11", "fd00:2::12", "fd00:2::13"];

/// Node `n1` with the first addresses, and so on.
fn node(number: usize, endpoints: &[&str]) -> Node {
    let name = format!("n{number}");
    Node {
        vtep_mac: vtep_mac(&name),
        name,
        endpoints: endpoints.iter().map(|ip| ip.parse().unwrap()).collect(),
        pod_cidrs: vec![
            format!("10.32.{number}.0/24").parse().unwrap(),
            format!("fd32:0:0:{number}::/64").parse().unwrap(),
        ],
        tunnel_keys: None,
        is_trusting: false,
    }
}

fn underlay(own: &Node) -> Underlay {
    Underlay {
        index: 2,
        name: "eth0".into(),
        mtu: 1500,
        endpoints: own.endpoints.clone(),
        routes: Vec::new(),
        vxlan_port: 8472,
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
    }
}

fn plan_of(underlay: &Underlay, own: &Node, peers: &[&Node]) -> Desired {
    let config = Config {
        cluster_cidrs: vec!["10.32.0.0/16".parse().unwrap()],
        ..Config::default()
    };
    let view = View::new(peers.iter().copied().cloned(), &config.cluster_cidrs);
    plan(&view, own, underlay, &config)
}

/// The VXLAN device for the packets to a peer.
fn device_to(desired: &Desired, peer: &Node) -> usize {
    let numbers = peer.pod_cidrs.iter().map(|cidr| {
        let nexthop = desired.nexthops[&desired.routes[cidr].nexthop];
        let Interface::Vxlan(number) = nexthop.interface else {
            unreachable!("{nexthop:?}")
        };
        let device = &desired.devices[number];
        assert_eq!(device.neighbours[&nexthop.gateway], peer.vtep_mac.into());
        assert_eq!(
            desired.peers[&*peer.name].endpoint,
            device.fdb.get(&peer.vtep_mac.into()).copied()
        );
        number
    });
    let numbers: BTreeSet<usize> = numbers.collect();
    assert_eq!(numbers.len(), 1);
    numbers.into_iter().next().unwrap()
}

#[test]
fn a_second_device_exists_only_for_peers_of_the_other_family() {
    let own = node(1, &[V4[0], V6[0]]);
    let (both, only_v4) = (node(2, &[V4[1], V6[1]]), node(2, &[V4[1]]));
    for second in [&both, &only_v4] {
        let third = node(3, &[V4[2], V6[2]]);
        let desired = plan_of(&underlay(&own), &own, &[second, &third]);
        assert_eq!(
            (device_to(&desired, second), device_to(&desired, &third)),
            (0, 0)
        );
        assert!(desired.needs_device(0) && !desired.needs_device(1));
    }
    let only_v6 = node(3, &[V6[2]]);
    let desired = plan_of(&underlay(&own), &own, &[&both, &only_v6]);
    assert_eq!(
        (device_to(&desired, &both), device_to(&desired, &only_v6)),
        (0, 1)
    );
    assert!(desired.needs_device(0) && desired.needs_device(1));
    let mtu = |name: &str| desired.peers[name].mtu.unwrap();
    assert_eq!((mtu("n2"), mtu("n3")), (1450, 1430));
    assert_eq!(
        (desired.devices[0].mtu, desired.devices[1].mtu),
        (1450, 1430)
    );
}

#[test]
fn both_nodes_select_the_same_family() {
    let families: [fn(usize) -> Vec<&'static str>; 3] = [
        |n| vec![V4[n - 1]],
        |n| vec![V6[n - 1]],
        |n| vec![V4[n - 1], V6[n - 1]],
    ];
    for first in families.map(|family| node(1, &family(1))) {
        for second in families.map(|family| node(2, &family(2))) {
            let there = plan_of(&underlay(&first), &first, &[&second]);
            let back = plan_of(&underlay(&second), &second, &[&first]);
            let family = |desired: &Desired, peer: &Node| {
                let is_ipv4 =
                    |device: usize| desired.devices[device].info.local.map(|ip| ip.is_ipv4());
                desired.peers[&*peer.name]
                    .endpoint
                    .and_then(|_| is_ipv4(device_to(desired, peer)))
            };
            assert_eq!(family(&there, &second), family(&back, &first));
            let has_common = first.endpoints.iter().any(|own| {
                second
                    .endpoints
                    .iter()
                    .any(|ip| ip.is_ipv4() == own.is_ipv4())
            });
            assert_eq!(there.peers["n2"].problem.is_none(), has_common);
        }
    }
}

#[test]
fn an_unreachable_address_moves_the_peer_to_the_other_device() {
    let (own, peer) = (node(1, &[V4[0], V6[0]]), node(3, &[V4[2], V6[2]]));
    let before = plan_of(&underlay(&own), &own, &[&peer]);
    let mut underlay = underlay(&own);
    underlay.findings = std::sync::Arc::new(ProbeFindings {
        unreachable: BTreeSet::from([V4[2].parse().unwrap()]),
        ..ProbeFindings::default()
    });
    let after = plan_of(&underlay, &own, &[&peer]);
    assert_eq!(
        (device_to(&before, &peer), device_to(&after, &peer)),
        (0, 1)
    );
    // Replacing one nexthop object moves all routes.
    assert!(before.nexthops.keys().eq(after.nexthops.keys()));
    assert_eq!(before.routes, after.routes);
    assert_eq!(after.peers["n3"].other_endpoint, V4[2].parse().ok());
    // Without another address, the unreachable one is used.
    let only_v4 = node(3, &[V4[2]]);
    assert_eq!(
        device_to(&plan_of(&underlay, &own, &[&only_v4]), &only_v4),
        0
    );
}

#[test]
fn native_routes_lead_to_the_router_and_have_the_mtu_of_the_uplink() {
    let (own, peer) = (node(1, &[V4[0], V6[0]]), node(3, &[V4[2]]));
    let config = Config {
        cluster_cidrs: vec!["10.32.0.0/16".parse().unwrap()],
        routing: Routing::Native,
        ..Config::default()
    };
    let underlay = Underlay {
        uses_vxlan: false,
        routes: vec![UplinkRoute {
            dst: "0.0.0.0/0".parse().unwrap(),
            is_on_link: false,
            gateway: "192.0.1.1".parse().ok(),
            mtu: None,
        }],
        ..underlay(&own)
    };
    let view = View::new([peer.clone()], &config.cluster_cidrs);
    let desired = plan(&view, &own, &underlay, &config);
    let route = desired.routes[&peer.pod_cidrs[0]];
    assert_eq!(route.mtu, Some(1500));
    let nexthop = PeerNexthop {
        gateway: "192.0.1.1".parse().unwrap(),
        interface: Interface::Uplink,
    };
    assert_eq!(desired.nexthops[&route.nexthop], nexthop);
    assert!(desired.devices.iter().all(|device| device.fdb.is_empty()));
    // The peer has no IPv6 address on the underlay.
    let paths = &desired.peers["n3"];
    assert_eq!(paths.paths, [(peer.pod_cidrs[0], Path::Native)]);
    assert!(
        paths
            .problem
            .as_ref()
            .unwrap()
            .contains("no route through eth0 to an IPv6 address")
    );
}
