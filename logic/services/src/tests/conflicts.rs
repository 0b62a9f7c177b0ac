//! Services that affect each other, that are too large, or that have a health check.

use serde_json::{Value, json};

use super::world::{World, ip, slice};
use crate::{Element, Frontend, MAX_ENDPOINTS, Parameter, Protocol, ServiceProblem};

fn service(number: u8, external_ips: &[&str]) -> Value {
    json!({
        "metadata": {"creationTimestamp": format!("2026-01-0{number}T00:00:00Z")},
        "spec": {"clusterIPs": [format!("10.96.0.{number}")], "externalIPs": external_ips, "ports": [{"port": 80}]},
    })
}

fn owner(world: &World) -> &str {
    let frontend = Frontend {
        address: ip("203.0.113.1"),
        protocol: Protocol::Tcp,
        port: 80,
    };
    world.compiler.route(&frontend).unwrap().0
}

fn addresses(count: u32) -> impl Iterator<Item = String> {
    (0..count).map(|number| std::net::Ipv4Addr::from(0x0a02_0000 + number).to_string())
}

#[test]
fn incumbent_keeps_a_frontend_also_after_a_restart() {
    let mut world = World::new();
    world.set_service("new", service(2, &["203.0.113.1"]));
    world.update();
    world.set_service("old", service(1, &["203.0.113.1"]));
    let problems = world.update().problems;
    assert!(
        matches!(&problems[..], [(key, ServiceProblem::FrontendInUse { .. })] if &**key == "x/old"),
        "{problems:?}"
    );
    world.set_slice("s", slice("old", addresses(1)));
    assert_eq!(world.update().problems, []);
    assert_eq!(world.compiler.problems_of(&"x/old".into()).len(), 1);
    assert_eq!(owner(&world), "x/new");

    for (owners, expected) in [
        (world.compiler.contested_frontends(), "x/new"),
        (Vec::new(), "x/old"),
    ] {
        let mut restarted = World::new();
        world
            .services
            .iter()
            .for_each(|(name, object)| restarted.set_service(name, object.clone()));
        restarted.compiler.prefer_owners(owners);
        restarted.update();
        assert_eq!(owner(&restarted), expected);
    }
    world.set_service("new", Value::Null);
    world.update();
    assert_eq!(owner(&world), "x/old");
}

#[test]
fn external_ip_cannot_take_the_address_of_a_load_balancer() {
    let mut world = World::new();
    world.set_service("external", service(1, &["203.0.113.1"]));
    world.update();
    let mut balancer = service(2, &[]);
    balancer["spec"]["type"] = json!("LoadBalancer");
    balancer["status"] = json!({"loadBalancer": {"ingress": [{"ip": "203.0.113.1"}]}});
    world.set_service("balancer", balancer);
    world.update();
    assert_eq!(owner(&world), "x/balancer");
    assert!(
        !world
            .elements
            .contains(&Element::Announced(ip("203.0.113.1")))
    );
    world.compiler.next_environment_mut().announced = vec!["203.0.113.0/24".parse().unwrap()];
    world.update();
    assert!(
        world
            .elements
            .contains(&Element::Announced(ip("203.0.113.1")))
    );
}

#[test]
fn each_invalid_part_is_reported_once() {
    let mut world = World::new();
    world.set_service(
        "a",
        service(
            1,
            &[
                "192.0.2.2",
                "10.1.0.5",
                "10.96.0.7",
                "127.0.0.1",
                "2001:db8::1",
            ],
        ),
    );
    world.set_slice(
        "s",
        slice("a", ["fd01::5".to_owned(), "10.1.0.5".to_owned()]),
    );
    assert_eq!(world.update().problems.len(), 6);
    assert_eq!(world.compiler.routes().count(), 1);
    world.set_slice("t", slice("a", addresses(1)));
    assert_eq!(world.update().problems, []);
}

#[test]
fn elements_of_one_service_are_bounded() {
    let mut world = World::new();
    world.set_service("a", service(1, &[]));
    world.set_slice("s", slice("a", addresses(17_000)));
    assert_eq!(
        world.compiler.update().problems[0].1,
        ServiceProblem::TooMany("endpoints", MAX_ENDPOINTS)
    );

    world.compiler.next_environment_mut().external_ip_ranges = vec!["10.2.0.0/16".parse().unwrap()];
    let mut large = service(1, &[]);
    large["spec"]["externalIPs"] = addresses(3000).collect();
    large["spec"]["ports"] = (1..=100)
        .map(|port| json!({"name": port.to_string(), "port": port}))
        .collect();
    large["spec"]["ports"][0]["name"] = Value::Null;
    world.set_service("a", large);
    assert_eq!(world.compiler.update().problems.len(), 2);
    assert!(world.compiler.elements().count() < 250_000);
}

#[test]
fn change_of_one_service_touches_no_other() {
    let mut world = World::new();
    for number in 1..=9 {
        world.set_service(&number.to_string(), service(number, &[]));
        world.set_slice(
            &number.to_string(),
            slice(&number.to_string(), addresses(5)),
        );
    }
    world.update();
    world.set_slice("4", slice("4", addresses(6)));
    assert_eq!(world.update().elements().map(|list| list.len()), [0, 1]);
    world.set_slice("4", slice("4", addresses(6)));
    assert!(world.update().routes.is_empty());
}

#[test]
fn health_check_counts_ready_local_pods_and_timeouts_are_rounded() {
    let mut world = World::new();
    let mut local = service(1, &[]);
    local["spec"]["externalTrafficPolicy"] = json!("Local");
    local["spec"]["healthCheckNodePort"] = json!(31_000);
    local["spec"]["sessionAffinity"] = json!("ClientIP");
    local["spec"]["sessionAffinityConfig"] = json!({"clientIP": {"timeoutSeconds": 12_301}});
    world.set_service("a", local);
    let mut endpoints = slice("a", addresses(3));
    endpoints["endpoints"][0]["nodeName"] = json!("n1");
    world.set_slice("s", endpoints.clone());
    assert!(world.update().has_health_checks);
    assert_eq!(world.compiler.health_checks()[&31_000].local_pods, 1);
    assert!(
        world
            .compiler
            .parameters()
            .eq([Parameter::Timeout(base::IpFamily::Ipv4, 12_400)])
    );

    endpoints["endpoints"][0]["conditions"] = json!({"ready": false, "terminating": true});
    world.set_slice("s", endpoints);
    world.update();
    assert_eq!(world.compiler.health_checks()[&31_000].local_pods, 0);
    world.set_service("a", Value::Null);
    world.update();
    assert!(world.compiler.health_checks().is_empty() && world.elements.is_empty());
}
