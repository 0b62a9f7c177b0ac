//! What one Service, namespace or kubelet cannot do to others.

use std::sync::Arc;

use serde_json::{Value, json};

use super::world::{World, ip, slice};
use crate::api::ApiService;
use crate::{Element, Limits, Served, ServiceProblem};

/// A Service of the size `3 × ports`.
fn set(world: &mut World, key: &str, number: u8, ports: u16) {
    let ports: Vec<_> = (1..=ports).map(|port| json!({"port": port})).collect();
    let service: ApiService = serde_json::from_value(
        json!({"spec": {"clusterIP": format!("10.96.0.{number}"), "ports": ports}}),
    )
    .unwrap();
    world
        .compiler
        .set_service(key.into(), service.into_model().map(Arc::new));
}

fn frontends(world: &World, key: &str) -> usize {
    world
        .compiler
        .routes()
        .filter(|(_, owner, _)| &***owner == key)
        .count()
}

fn with_external_ips(addresses: &[&str]) -> Value {
    json!({"spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.1", "externalIPs": addresses, "ports": [{"port": 6443}]}})
}

#[test]
fn only_the_largest_services_of_the_largest_namespaces_are_refused() {
    let mut world = World::new();
    for (number, (key, ports)) in (1..).zip([
        ("a/large", 90),
        ("a/small", 20),
        ("b/medium", 60),
        ("c/small", 10),
    ]) {
        set(&mut world, key, number, ports);
    }
    for (namespace, total, refused) in [
        (330, 540, &[][..]),
        (329, 540, &["a/large"]),
        (330, 380, &["a/large", "b/medium"]),
        (330, 540, &[]),
    ] {
        world.compiler.set_limits(Limits { namespace, total });
        world.update();
        for key in world.compiler.services().keys() {
            let is_refused = refused.contains(&&**key);
            assert_eq!(frontends(&world, key) == 0, is_refused, "{key}");
            assert_eq!(
                world.compiler.problems_of(key) == [ServiceProblem::OverBudget],
                is_refused
            );
        }
    }
}

#[test]
fn small_services_are_compiled_before_large_ones() {
    let mut world = World::new();
    world.update();
    for number in 1..=4 {
        set(&mut world, &format!("a/large{number}"), number, 1000);
    }
    assert_eq!(world.update_portion(300).routes.len(), 100);
    set(&mut world, "a/small", 5, 1);
    set(&mut world, "z/small", 6, 1);
    assert!(world.update_portion(300).routes.len() <= 102);
    assert_eq!(
        ["a/small", "z/small"].map(|key| frontends(&world, key)),
        [1, 1]
    );
}

#[test]
fn external_ips_follow_the_ranges_and_never_take_an_api_server() {
    let mut world = World::new();
    world.set_service(
        "a",
        with_external_ips(&["192.0.2.2", "192.0.2.9", "203.0.113.1"]),
    );
    world.compiler.next_environment_mut().api_servers = [(ip("192.0.2.9"), 6443).into()].into();
    let lan = "192.0.2.0/24".parse().unwrap();
    for (ranges, served) in [
        (vec![], &["10.96.0.1"][..]),
        (vec![lan], &["10.96.0.1", "192.0.2.2"]),
    ] {
        world.compiler.next_environment_mut().external_ip_ranges = ranges;
        world.update();
        let addresses: Vec<_> = world
            .compiler
            .routes()
            .map(|(frontend, ..)| frontend.address.to_string())
            .collect();
        assert_eq!(addresses, served);
        assert_eq!(world.compiler.problem_count(), 4 - served.len());
    }
}

#[test]
fn service_address_on_a_node_disrupts_neither_node_nor_service() {
    let mut world = World::new();
    let mut balancer = with_external_ips(&[]);
    balancer["status"] = json!({"loadBalancer": {"ingress": [{"ip": "203.0.113.1"}]}});
    world.set_service("a", balancer);
    world.update();
    world
        .compiler
        .next_environment_mut()
        .all_node_addresses
        .extend(["10.96.0.1", "203.0.113.1"].map(ip));
    assert_eq!(
        world.update().elements(),
        [vec![Element::Address(ip("10.96.0.1"))], vec![]]
    );
}

#[test]
fn draining_endpoint_serves_its_family_until_another_is_ready() {
    let mut world = World::new();
    let mut local = with_external_ips(&[]);
    local["spec"]["externalTrafficPolicy"] = json!("Local");
    world.set_service("a", local);
    let served = |world: &World, address| {
        world
            .compiler
            .store()
            .served(&"x/a".into(), ip(address), "n1")
    };
    let mut draining = slice("a", ["10.1.1.5".to_owned()]);
    draining["endpoints"][0]["nodeName"] = json!("n1");
    draining["endpoints"][0]["conditions"] =
        json!({"ready": false, "serving": true, "terminating": true});
    world.set_slice("old", draining);
    assert_eq!(served(&world, "203.0.113.1"), Served::Here);
    assert_eq!(served(&world, "2001:db8::1"), Served::Nowhere);
    world.set_slice("new", slice("a", ["10.1.2.5".to_owned()]));
    assert_eq!(served(&world, "203.0.113.1"), Served::Elsewhere);
}
