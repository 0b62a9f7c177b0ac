//! Random sequences of objects.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use serde_json::{Value, json};

use super::world::{World, ip};
use super::{kernel, oracle};
use crate::{Compiler, Frontend, FrontendKind, Protocol, Served};

const SERVICES: u16 = 2;
const CLIENTS: [&str; 9] = [
    "10.1.1.2",
    "10.1.2.2",
    "192.0.2.1",
    "198.51.100.7",
    "203.0.113.1",
    "fd01:1::2",
    "fd01:2::2",
    "fd00::1",
    "2001:db8:9::7",
];
const PORTS: [(&str, Protocol); 3] = [
    ("a", Protocol::Tcp),
    ("b", Protocol::Udp),
    ("c", Protocol::Sctp),
];

#[derive(Clone, Debug)]
enum Step {
    Service(u16, Value),
    Slice(u8, Value),
    Zone(Option<&'static str>),
    PodCidr(&'static str),
    /// The external address of the first Service becomes that of a node.
    NewNode,
}

fn one_of(values: Value) -> impl Strategy<Value = Value> {
    select(values.as_array().unwrap().clone())
}

/// Each Service has its own port numbers, so that they can share addresses.
fn service(number: u16) -> impl Strategy<Value = Value> {
    let (v4, v6) = (format!("10.96.0.{number}"), format!("fd96::{number}"));
    let policy = || one_of(json!([null, "Cluster", "Local", "Local"]));
    let ports = PORTS.map(|(name, protocol)| json!({"name": name, "protocol": protocol, "port": 80 + number, "nodePort": 30_000 + number}));
    (
        one_of(json!([[v4], [v6], [v4, v6], [v6, v4], [v4, v6], ["None"]])),
        subsequence(ports.to_vec(), 1..=3),
        (policy(), policy()),
        subsequence(vec!["203.0.113.2", "2001:db8::2", "192.0.2.2", "10.1.2.2", "10.96.0.9", "203.0.113.1"], 0..=3),
        one_of(json!([null, [{"ip": "203.0.113.1"}, {"ip": "2001:db8::1"}], [{"ip": "203.0.113.1", "ipMode": "Proxy"}, {"hostname": "a"}]])),
        subsequence(vec![" 198.51.100.0/24 ", "192.0.2.9/16", "2001:db8:9::/48", "0.0.0.0/0"], 0..=2),
        one_of(json!([["None", null], ["ClientIP", null], ["ClientIP", {"clientIP": {"timeoutSeconds": 7}}]])),
        prop::bool::weighted(0.05),
    )
        .prop_map(|(cluster_ips, ports, (internal, external), external_ips, ingress, ranges, affinity, is_foreign)| {
            json!({
                "metadata": {"labels": is_foreign.then(|| json!({"service.kubernetes.io/service-proxy-name": ""}))},
                "spec": {
                    "type": "LoadBalancer", "clusterIPs": cluster_ips, "ports": ports, "externalIPs": external_ips,
                    "internalTrafficPolicy": internal, "externalTrafficPolicy": external, "loadBalancerSourceRanges": ranges,
                    "sessionAffinity": affinity[0], "sessionAffinityConfig": affinity[1],
                },
                "status": {"loadBalancer": {"ingress": ingress}},
            })
        })
}

fn slice() -> impl Strategy<Value = Value> {
    let condition = || one_of(json!([null, true, false]));
    let hints = |names: [&str; 2]| {
        one_of(
            json!([null, [{"name": names[0]}], [{"name": names[1]}], [{"name": names[0]}, {"name": names[1]}]]),
        )
    };
    let endpoint = (
        select(vec![(1, 2), (1, 3), (2, 2), (2, 3), (2, 4), (3, 2)]),
        prop::bool::weighted(0.05),
        [condition(), condition(), condition()],
        (hints(["n1", "n2"]), hints(["a", "b"])),
    );
    let ports =
        PORTS.map(|(name, protocol)| json!({"name": name, "protocol": protocol, "port": 8080}));
    (1..=SERVICES, any::<bool>(), subsequence(ports.to_vec(), 1..=3), vec(endpoint, 0..6)).prop_map(|(service, is_ipv4, ports, endpoints)| {
        let endpoints = endpoints.into_iter().map(|((node, host), is_foreign, [ready, serving, terminating], (nodes, zones))| {
            let address = if is_ipv4 == is_foreign { format!("fd01:{node}::{host}") } else { format!("10.1.{node}.{host}") };
            json!({
                "addresses": [address, "10.1.9.9"], "nodeName": format!("n{node}"), "hints": {"forNodes": nodes, "forZones": zones},
                "conditions": {"ready": ready, "serving": serving, "terminating": terminating},
            })
        });
        json!({
            "metadata": {"namespace": "x", "labels": {"kubernetes.io/service-name": service.to_string()}},
            "addressType": if is_ipv4 { "IPv4" } else { "IPv6" }, "ports": ports, "endpoints": endpoints.collect::<Vec<_>>(),
        })
    })
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (1..=SERVICES).prop_flat_map(|number| service(number).prop_map(move |object| Step::Service(number, object))),
        1 => (1..=SERVICES).prop_map(|number| Step::Service(number, Value::Null)),
        10 => (0..6_u8, slice()).prop_map(|(number, object)| Step::Slice(number, object)),
        1 => (0..6_u8).prop_map(|number| Step::Slice(number, Value::Null)),
        1 => select(vec![None, Some("b")]).prop_map(Step::Zone),
        1 => select(vec!["10.1.1.0/24", "10.1.2.0/24"]).prop_map(Step::PodCidr),
        1 => Just(Step::NewNode),
    ]
}

fn apply(world: &mut World, step: Step) {
    let environment = world.compiler.next_environment_mut();
    match step {
        Step::Service(number, object) => world.set_service(&number.to_string(), object),
        Step::Slice(number, object) => world.set_slice(&number.to_string(), object),
        Step::Zone(zone) => environment.zone = zone.map(Into::into),
        Step::PodCidr(cidr) => environment.pod_cidrs[0] = cidr.parse().unwrap(),
        Step::NewNode => _ = environment.all_node_addresses.insert(ip("203.0.113.2")),
    }
}

fn destinations() -> impl Iterator<Item = Frontend> {
    "10.96.0.1 10.96.0.2 10.96.0.9 192.0.2.1 192.0.2.2 10.1.2.2 203.0.113.1 203.0.113.2 fd96::1 fd96::2 fd00::1 2001:db8::1 2001:db8::2"
        .split(' ')
        .flat_map(|address| [81, 82, 30_001, 30_002].map(|port| (ip(address), port)))
        .flat_map(|(address, port)| PORTS.map(|(_, protocol)| Frontend { address, protocol, port }))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn applied_changes_equal_the_oracle_and_a_restored_compiler(batches in vec(vec(step(), 1..4), 1..10), limit in 1..60_usize) {
        let mut world = World::new();
        for batch in batches {
            batch.into_iter().for_each(|step| apply(&mut world, step));
            world.update_portion(limit);
            prop_assert_eq!(&world.elements, &world.compiler.elements().collect());
        }
        while world.compiler.has_backlog() {
            world.update_portion(limit);
        }
        let store = world.compiler.store();
        for (frontend, key, route) in world.compiler.routes().filter(|(.., route)| route.kind >= FrontendKind::LoadBalancer) {
            let served = store.served(key, frontend.address, "n1");
            prop_assert!(route.choices(false).is_empty() || served != Served::Nowhere, "{} is served, but not announced", frontend);
        }
        let environment = world.compiler.environment();
        for to in destinations() {
            for client in CLIENTS.map(ip).into_iter().filter(|client| client.is_ipv4() == to.address.is_ipv4()) {
                let expected = oracle::outcome(&world, environment, client, to);
                prop_assert_eq!(kernel::outcome(&world.elements, environment, client, to), expected, "{} to {}", client, to);
            }
        }

        let mut restored = Compiler::default();
        *restored.next_environment_mut() = environment.clone();
        store.slices().iter().for_each(|(key, slice)| restored.set_slice(key.clone(), Some(slice.clone())));
        store.services().iter().for_each(|(key, service)| restored.set_service(key.clone(), Some(service.clone())));
        restored.update();
        prop_assert_eq!(restored.elements().collect::<BTreeSet<_>>(), world.elements);
    }
}
