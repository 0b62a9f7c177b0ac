//! Tests which of a peer's underlay addresses are routed through the tunnel for pods.

use gossip::NodeId;
use netlink::nft::Key;
use node_api::TunnelKeys;
use node_api::names::NODE_TABLE;
use node_api::trust::AddressPair;
use node_host::tables::TABLE;

use super::*;
use crate::membership::sites::{Transit, TransitNode};
use crate::nft::fake::FakeTable;
use crate::overlay::firewall::writer::TableWriter;
use crate::overlay::stale::StaleObjects;
use crate::overlay::wireguard::handovers::Handover;
use crate::overlay::wireguard::state::TunnelState;

const OWN: [&str; 2] = ["192.168.1.11", "2001:db8:1::11"];
const PEER: [&str; 2] = ["192.168.1.12", "2001:db8:2::12"];

/// Computes the plan for one peer that needs encryption. `change` can first adjust the underlay and
/// the tunnel state.
fn plan_with(change: impl FnOnce(&mut Underlay, &mut TunnelState)) -> Desired {
    let own = node(1, &OWN);
    let peer = Node {
        tunnel_keys: Some(TunnelKeys::new([1; 32])),
        ..node(2, &PEER)
    };
    let mut underlay = underlay(&own);
    let mut state = TunnelState {
        has_ipv6: true,
        ..TunnelState::default()
    };
    change(&mut underlay, &mut state);
    underlay.tunnels = Some(state.into());
    plan(&View::new([peer], &[]), &own, &underlay, &Config::default())
}

/// Returns the node addresses that have a route, and asserts that the firewall marks packets for
/// exactly these addresses.
fn routed(desired: &Desired) -> Vec<String> {
    let routes = desired.routes.iter();
    let of_nodes = routes.filter(|(_, route)| route.table == Some(NODE_TABLE));
    let addresses: BTreeSet<_> = of_nodes.map(|(dst, _)| dst.ip()).collect();
    assert_eq!(addresses, desired.firewall.encrypted_nodes);
    addresses.iter().map(IpAddr::to_string).collect()
}

fn is_allowed(desired: &Desired, address: &str) -> bool {
    let allowed = desired.tunnel_peers["n2"].allowed_ips(TunnelDevice::Direct);
    allowed.contains(&address.parse().unwrap())
}

#[test]
fn addresses_share_the_nexthop_and_the_mtu_of_the_subnets() {
    let desired = plan_with(|underlay, _| {
        let findings = Arc::make_mut(&mut underlay.findings);
        findings.path_mtus.insert("n2".into(), 1400);
    });
    assert_eq!(routed(&desired), PEER);
    for address in PEER {
        let route = desired.routes[&address.parse().unwrap()];
        let interface = desired.nexthops[&route.nexthop].interface;
        assert_eq!(interface, Interface::Tunnel(TunnelDevice::Direct));
        assert_eq!(route.mtu, Some(1400));
        assert!(is_allowed(&desired, address));
    }
}

#[test]
fn only_a_hidden_peer_of_a_private_node_may_be_behind_nat() {
    for is_hidden in [false, true] {
        let desired = plan_with(|underlay, _| {
            let findings = Arc::make_mut(&mut underlay.findings);
            let hidden = &mut Arc::make_mut(&mut findings.behind_nat).hidden;
            hidden.extend(is_hidden.then(|| "n2".to_owned()));
        });
        assert_eq!(desired.tunnel_peers["n2"].may_be_behind_nat, is_hidden);
    }
}

#[test]
fn pair_that_awaits_its_handshake_only_accepts_the_addresses() {
    let desired = plan_with(|underlay, _| {
        let addresses = AddressPair {
            own: OWN[0].parse().unwrap(),
            peer: PEER[0].parse().unwrap(),
        };
        let step = Handover::AwaitsHandshake(addresses);
        underlay.handovers = Arc::new([("n2".into(), step)].into());
    });
    assert!(routed(&desired).is_empty());
    assert!(is_allowed(&desired, PEER[0]));
}

#[test]
fn addresses_that_may_mean_another_host_stay_outside() {
    let ipv4 = || BTreeSet::from([PEER[0].parse().unwrap()]);
    let translated =
        plan_with(|underlay, _| Arc::make_mut(&mut underlay.findings).translated = ipv4());
    let silent =
        plan_with(|underlay, _| Arc::make_mut(&mut underlay.findings).unreachable = ipv4());
    for desired in [translated, silent] {
        assert_eq!(routed(&desired), PEER[1..]);
        assert!(!is_allowed(&desired, PEER[0]));
    }

    let hidden = plan_with(|_, state| {
        let peer = TransitNode {
            id: NodeId(2),
            is_hidden: true,
        };
        state.transit = Some(Arc::new(Transit {
            peers: [("n2".into(), peer)].into(),
            ..Transit::default()
        }));
    });
    assert!(routed(&hidden).is_empty());
    assert!(!is_allowed(&hidden, PEER[0]));
}

#[test]
fn new_daemon_keeps_the_addresses_until_it_knows_all_nodes() {
    let table = FakeTable::new(TABLE);
    let key = Key::from(PEER[0].parse::<IpAddr>().unwrap());
    let before = plan_with(|_, _| {}).firewall;
    let mut after = before.clone();
    after.encrypted_nodes.clear();
    let mut writer = TableWriter::new(table.clone());
    writer.write(&before, StaleObjects::Delete).unwrap();

    let mut writer = TableWriter::new(table.clone());
    writer.write(&after, StaleObjects::Keep).unwrap();
    assert!(table.has_element("encrypted4", &key));
    writer.write(&after, StaleObjects::Delete).unwrap();
    assert!(!table.has_element("encrypted4", &key));
}
