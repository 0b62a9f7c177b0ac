//! Checks the pods and policies that isolate networks against the oracle, and against the rule "the
//! destination is attached to one of the source's networks".

use std::collections::BTreeMap;
use std::net::IpAddr;

use proptest::prelude::*;

use super::world::{NodeObject, Objects, PodOnNode};
use crate::isolation::{
    DEFAULT_CLASS, INTERNAL_NETWORK, Isolation, NO_COMMON_NETWORK, PORT_NOT_ALLOWED, Resident,
    Topology, UNACKNOWLEDGED, is_network_rule, objects,
};
use crate::{Decision, Direction, Labels};

/// The tests represent an address's networks as a bit mask. The lower four bits are the networks of
/// the address's own interface: bit 0 is the default network, and bit 3 is an internal network. The
/// upper four bits are the networks of the container's other interfaces.
const DEFAULT: u8 = 1;
const INTERNAL: u8 = 8;
const HOST: [u8; 4] = [10, 32, 1, 1];
const OUTSIDE: [u8; 4] = [198, 51, 100, 1];

fn topology() -> Topology {
    Topology {
        cluster_cidrs: vec!["10.32.0.0/12".parse().unwrap()],
        hosts: vec![HOST.into()],
        node_cidrs: [("n1".into(), vec!["10.32.1.0/24".parse().unwrap()])].into(),
    }
}

/// Containers with an even number are local.
fn address(container: usize) -> IpAddr {
    [10, 32, container as u8 % 2, container as u8 + 2].into()
}

fn attached(bits: u8) -> u8 {
    bits & 15
}

fn of_container(bits: u8) -> u8 {
    attached(bits) | bits >> 4
}

fn any_address() -> impl Strategy<Value = u8> {
    let siblings = prop_oneof![Just(0), 0..16_u8];
    (prop_oneof![1..16_u8, 1..3_u8], siblings).prop_map(|(own, siblings)| own | siblings << 4)
}

fn residents(containers: &[u8]) -> BTreeMap<IpAddr, Resident> {
    let residents = containers
        .iter()
        .enumerate()
        .filter(|(_, bits)| of_container(**bits) != DEFAULT);
    let names = |bits: u8| {
        let others = [2, 4, 8].into_iter().filter(|bit| bits & bit != 0);
        others.map(|bit| bit.to_string()).collect()
    };
    residents
        .map(|(number, &bits)| {
            let resident = Resident {
                networks: names(of_container(bits)),
                is_in_default: of_container(bits) & DEFAULT != 0,
                attached: names(bits),
                ports: [].into(),
                is_attached_to_default: bits & DEFAULT != 0,
                is_internal: of_container(bits) == INTERNAL,
                is_local: number % 2 == 0,
                ..Resident::default()
            };
            (address(number), resident)
        })
        .collect()
}

fn update(isolation: &mut Isolation, residents: BTreeMap<IpAddr, Resident>) {
    for address in residents.keys().chain(&isolation.rules().known.clone()) {
        isolation.set_resident(*address, residents.get(address).cloned());
    }
    isolation.take_changes(topology());
}

fn oracle(residents: &BTreeMap<IpAddr, Resident>) -> Objects {
    let policies = objects::policies(&topology(), residents.values()).into_iter();
    let pods = residents.iter().map(|(address, resident)| {
        (
            address.to_string(),
            PodOnNode {
                node: 0,
                pod: objects::pod(*address, resident),
            },
        )
    });
    Objects {
        cluster_policies: policies
            .map(|policy| (policy.name.clone(), policy))
            .collect(),
        pods: pods.collect(),
        labeled_nodes: vec![NodeObject {
            labels: Labels::new(),
            addresses: topology().hosts,
        }],
        ..Objects::default()
    }
}

/// Whether the chain of one end, evaluated alone, allows a connection by the rule of a network.
fn meets_network_rule(isolation: &Isolation, end: Direction, from: IpAddr, to: IpAddr) -> bool {
    let mut rules = isolation.rules().clone();
    match end {
        Direction::Egress => rules.ingress.clear(),
        Direction::Ingress => rules.egress.clear(),
    }
    let Decision::Allowed { egress, ingress } = rules.decide(from, to, None, None) else {
        return false;
    };
    egress
        .or(ingress)
        .is_some_and(|rule| is_network_rule(&rule))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn single_node_enforces_isolation_by_shared_networks(steps in prop::collection::vec(prop::array::uniform6(any_address()), 3)) {
        let mut isolation = Isolation::default();
        for containers in steps {
            let oracle = oracle(&residents(&containers));
            update(&mut isolation, residents(&containers));
            let expect = |from, to, is_refused: bool, reason| {
                assert_eq!(isolation.refusal(from, to), is_refused.then_some(reason), "{from} -> {to}");
                assert_eq!(oracle.allow(from, to, None), !is_refused, "{from} -> {to}");
            };
            for (local, own) in containers.iter().enumerate().step_by(2) {
                let local = address(local);
                for (peer, other) in containers.iter().enumerate() {
                    expect(local, address(peer), of_container(*own) & other == 0, NO_COMMON_NETWORK);
                    expect(address(peer), local, of_container(*other) & own == 0, NO_COMMON_NETWORK);
                    expect(OUTSIDE.into(), address(peer), other & DEFAULT == 0, NO_COMMON_NETWORK);
                }
                expect(local, HOST.into(), of_container(*own) == INTERNAL, INTERNAL_NETWORK);
                expect(local, OUTSIDE.into(), of_container(*own) == INTERNAL, INTERNAL_NETWORK);
                expect(HOST.into(), local, false, "");
            }
        }
    }

    #[test]
    fn a_pair_is_open_exactly_if_the_rules_allow_everything_both_ways(
        steps in prop::collection::vec((prop::array::uniform6(any_address()), any::<bool>()), 3),
    ) {
        let mut isolation = Isolation::default();
        let mut classes = BTreeMap::new();
        let mut pairs = [[DEFAULT_CLASS; 2]].into();
        for (containers, has_list) in steps {
            let mut residents = residents(&containers);
            for resident in residents.values_mut() {
                if has_list && resident.attached.contains(&"4".into()) {
                    resident.ports.insert("4".into(), base::PortList::parse(["5432"].into_iter()).unwrap());
                }
            }
            update(&mut isolation, residents);
            let changes = isolation.take_pair_changes();
            classes.extend(changes.classes);
            pairs = changes.pairs.unwrap_or(pairs);
            for local in (0..containers.len()).step_by(2).map(address) {
                for peer in (0..containers.len()).map(address) {
                    let mut pair = [local, peer].map(|end| classes.get(&end).copied().unwrap_or(DEFAULT_CLASS));
                    pair.sort_unstable();
                    let refusal = isolation.refusal(local, peer).or(isolation.refusal(peer, local));
                    assert_eq!(pairs.contains(&pair), refusal.is_none(), "{local} <-> {peer}");
                }
            }
        }
    }

    /// The networks 2 and 4 are limited to the port with their number.
    #[test]
    fn lists_of_all_shared_networks_apply_to_each_reachable_address(containers in prop::array::uniform6(any_address())) {
        const LIMITED: u8 = 2 | 4;
        let mut residents = residents(&containers);
        for resident in residents.values_mut() {
            // On a real host, a container's other interfaces are residents too, and have the lists.
            for name in resident.networks.iter().filter(|name| *name != "8") {
                resident.ports.insert(name.clone(), base::PortList::parse([&**name].into_iter()).unwrap());
            }
        }
        let mut isolation = Isolation::default();
        update(&mut isolation, residents);
        for (source, &own) in containers.iter().enumerate() {
            for (destination, &other) in containers.iter().enumerate().filter(|(it, _)| it % 2 == 0 || source % 2 == 0) {
                for port in [2, 4, 16] {
                    let common = of_container(own) & attached(other);
                    let is_listed = of_container(own) & of_container(other) & LIMITED & port != 0;
                    let expected = match common {
                        0 => Some(NO_COMMON_NETWORK),
                        _ if common & !LIMITED != 0 || is_listed => None,
                        _ => Some(PORT_NOT_ALLOWED),
                    };
                    let (from, to) = (address(source), address(destination));
                    let found = isolation.port_refusal(from, to, Some((base::Protocol::Tcp, port.into())));
                    assert_eq!(found, expected, "{from} -> {to}:{port}");
                }
            }
        }
    }

    #[test]
    fn rule_of_a_network_needs_no_other_chain(
        containers in prop::array::uniform5(any_address()),
        unacknowledged in 0..5_usize,
    ) {
        let mut residents = residents(&containers);
        if let Some(resident) = residents.get_mut(&address(unacknowledged)).filter(|resident| resident.is_local) {
            resident.unaware_nodes.insert("n1".into());
        }
        let mut isolation = Isolation::default();
        update(&mut isolation, residents);
        for (source, own) in containers.iter().enumerate() {
            for (destination, other) in containers.iter().enumerate() {
                let (from, to) = (address(source), address(destination));
                let is_allowed = isolation.refusal(from, to).is_none();
                let share_a_network = of_container(*own) & other & !DEFAULT != 0;
                for (end, container) in [(Direction::Egress, source), (Direction::Ingress, destination)] {
                    let is_local = container % 2 == 0;
                    assert_eq!(
                        meets_network_rule(&isolation, end, from, to),
                        is_allowed && share_a_network && is_local,
                        "{end:?}: {from} -> {to}"
                    );
                }
            }
        }
    }
}

#[test]
fn new_address_is_closed_to_a_node_that_has_not_acknowledged_it() {
    let (mut isolation, mut residents) = (Isolation::default(), residents(&[2, 2, 2]));
    residents
        .get_mut(&address(0))
        .unwrap()
        .unaware_nodes
        .insert("n1".into());
    update(&mut isolation, residents);
    assert_eq!(
        isolation.refusal(address(1), address(0)),
        Some(UNACKNOWLEDGED)
    );
    assert_eq!(isolation.refusal(address(2), address(0)), None);
    assert_eq!(isolation.refusal(address(1), address(2)), None);
}

#[test]
fn missing_acknowledgement_closes_neither_hosts_nor_the_default_network() {
    let mut isolation = Isolation::default();
    let mut residents = residents(&[2, DEFAULT, 2 | DEFAULT]);
    for resident in residents.values_mut() {
        resident.unaware_nodes.insert("n1".into());
    }
    update(&mut isolation, residents);
    for (one, other) in [(HOST.into(), address(0)), (address(1), address(2))] {
        assert_eq!(isolation.refusal(one, other), None);
        assert_eq!(isolation.refusal(other, one), None);
    }
}

#[test]
fn networks_of_other_nodes_add_no_chain_and_no_set() {
    let size = |networks: u16| {
        let (mut isolation, mut residents) = (Isolation::default(), residents(&[2]));
        residents.extend((0..networks).map(|number| {
            let [high, low] = number.to_be_bytes();
            (
                IpAddr::from([10, 33, high, low]),
                Resident {
                    networks: vec![format!("n{number}")],
                    attached: vec![format!("n{number}")],
                    ..Resident::default()
                },
            )
        }));
        update(&mut isolation, residents);
        (isolation.rules().chains.len(), isolation.rules().sets.len())
    };
    assert_eq!(size(10), size(1000));
}
