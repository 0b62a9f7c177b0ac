//! Services whose status another controller writes.

use super::*;

#[test]
fn other_controllers_are_left_alone() {
    let mut world = World::with_addresses("'192.0.2.1-192.0.2.9'");
    let class = json!({"loadBalancerClass": "example.com/other"});
    world.set("pending", json!({}), class.clone());
    world.set("inside", json!({}), class).assigned = ips("192.0.2.1");
    world.add("outside").assigned = ips("198.51.100.1 198.51.100.2 198.51.100.3");
    world.add("named").has_hostname = true;
    assert_eq!(world.plan(), []);
    world.add("ours");
    world.settle();
    assert_eq!(world.addresses("ours"), "192.0.2.2");
    world.services.get_mut("ours").unwrap().assigned = ips("198.51.100.4");
    assert_eq!(world.plan()[0].change, Some(Change::Disown));
    world.config.class = Some("example.com/other".into());
    world.settle();
    assert_eq!(
        ["pending", "inside", "ours"].map(|name| world.addresses(name)),
        ["192.0.2.2", "192.0.2.1", "198.51.100.4"]
    );
}

/// Adds a Service that has our annotation, but no address in its status.
fn add_emptied(world: &mut World, name: &str, recorded: &str, annotations: Value, spec: Value) {
    world.set(name, annotations, spec).recorded = Some(ips(recorded));
}

#[test]
fn emptied_status_gets_its_addresses_back_before_waiting_services() {
    let mut world = World::with_addresses("'192.0.2.1-192.0.2.3', 'fd00::1-fd00::3'");
    world.set(
        "requester",
        json!({}),
        json!({"loadBalancerIP": "192.0.2.2"}),
    );
    world.add("any");
    let spec = dual_stack("RequireDualStack");
    add_emptied(&mut world, "web", "fd00::3 192.0.2.2", json!({}), spec);
    add_emptied(&mut world, "mail", "192.0.2.1", json!({}), json!({}));
    world.services.get_mut("web").unwrap().was_emptied = true;
    assert_eq!(world.settle().keys().join(" "), "requester");
    assert_eq!(
        ["web", "mail", "any"].map(|name| world.addresses(name)),
        ["fd00::3 192.0.2.2", "192.0.2.1", "192.0.2.3"]
    );
}

#[test]
fn copied_annotation_yields_to_a_request() {
    let mut world = World::with_addresses("'192.0.2.1-192.0.2.3'");
    add_emptied(&mut world, "copy", "192.0.2.2", json!({}), json!({}));
    world.set("mail", json!({}), json!({"loadBalancerIP": "192.0.2.2"}));
    assert!(world.settle().is_empty());
    assert_eq!(world.addresses("mail"), "192.0.2.2");
}

#[test]
fn recorded_address_is_reclaimed_only_if_it_is_free_and_permitted() {
    let none = || json!({});
    let pool = |name: &str| json!({"metallb.io/address-pool": name});
    let request = |address: &str| json!({"loadBalancerIP": address});
    let class = json!({"loadBalancerClass": "example.com/other"});
    for (recorded, annotations, spec, expected) in [
        ("192.0.2.9", none(), none(), "192.0.2.9"),
        ("198.51.100.2", pool("manual"), none(), "198.51.100.2"),
        // In use by a Service, by another controller and by a Node.
        ("192.0.2.5", none(), none(), "192.0.2.1"),
        ("192.0.2.6", none(), none(), "192.0.2.1"),
        ("192.0.2.7", none(), none(), "192.0.2.1"),
        // In a pool without `auto_assign`, in another namespace's pool, and in none.
        ("198.51.100.2", none(), none(), "192.0.2.1"),
        ("203.0.113.1", none(), none(), "192.0.2.1"),
        ("10.0.0.1", none(), none(), "192.0.2.1"),
        // The user has changed the Service.
        ("192.0.2.9", none(), request("192.0.2.8"), "192.0.2.8"),
        ("192.0.2.9", pool("manual"), none(), "198.51.100.1"),
        (
            "192.0.2.9",
            none(),
            json!({"ipFamilies": ["IPv6"]}),
            "fd00::1",
        ),
        ("192.0.2.9", none(), json!({"type": "ClusterIP"}), ""),
        ("192.0.2.9", none(), class.clone(), ""),
    ] {
        let mut world = World::new(
            "{name = 'lan', addresses = ['192.0.2.1-192.0.2.9', 'fd00::1/128']},
             {name = 'manual', addresses = ['198.51.100.1-198.51.100.2'], auto_assign = false},
             {name = 'shop', addresses = ['203.0.113.1/32'], namespaces = ['shop']}",
        );
        world.nodes = vec!["192.0.2.7".parse().unwrap()];
        add_emptied(&mut world, "web", recorded, annotations, spec.clone());
        world.add("holder").assigned = ips("192.0.2.5");
        world.set("foreign", none(), class.clone()).assigned = ips("192.0.2.6");
        assert!(world.settle().is_empty(), "{recorded} {spec}");
        assert_eq!(world.addresses("web"), expected, "{recorded} {spec}");
    }
}

#[test]
fn displaced_service_is_warned_only_about_our_addresses() {
    let request = |address: &str| json!({"loadBalancerIP": address});
    let class = json!({"loadBalancerClass": "example.com/other", "loadBalancerIP": "192.0.2.2"});
    for (recorded, spec, status, expected) in [
        (Some("192.0.2.1"), json!({}), "10.0.0.1", Some("192.0.2.1")),
        (None, request("192.0.2.2"), "10.0.0.1", Some("192.0.2.2")),
        (Some("192.0.2.1"), json!({}), "10.0.0.1 192.0.2.1", None),
        (None, request("10.0.0.2"), "10.0.0.1", None),
        (Some("192.0.2.1"), class, "10.0.0.1", None),
        (
            Some("192.0.2.1"),
            json!({"type": "ClusterIP"}),
            "10.0.0.1",
            None,
        ),
    ] {
        let mut world = World::with_addresses("'192.0.2.1-192.0.2.9'");
        let service = world.set("web", json!({}), spec.clone());
        service.recorded = recorded.map(ips);
        service.assigned = ips(status);
        let problem = world.plan().pop().and_then(|decision| decision.problem);
        let expected = expected.map(|address| AllocationProblem::Displaced(ips(address)[0]));
        assert_eq!(problem, expected, "{spec} {status}");
        world.settle();
        assert_eq!(world.addresses("web"), status);
    }
}
