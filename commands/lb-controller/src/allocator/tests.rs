mod other_controllers;
mod properties;

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::*;
use crate::service::ApiNode;

/// The Services of a cluster, which are older the earlier they were added.
#[derive(Clone, Debug)]
struct World {
    config: LoadBalancer,
    nodes: Vec<IpNetwork>,
    services: BTreeMap<Key, Service>,
}

impl World {
    fn new(pools: &str) -> Self {
        Self {
            config: toml::from_str(&format!("pools = [{pools}]")).unwrap(),
            nodes: Vec::new(),
            services: BTreeMap::new(),
        }
    }

    fn with_addresses(addresses: &str) -> Self {
        Self::new(&format!("{{name = 'lan', addresses = [{addresses}]}}"))
    }

    /// Adds a LoadBalancer for IPv4 and TCP port 80, or changes it. `spec` replaces fields.
    fn set(&mut self, name: &str, annotations: Value, spec: Value) -> &mut Service {
        let mut object = json!({
            "metadata": {"namespace": services::namespace_of(name), "annotations": annotations},
            "spec": {"type": "LoadBalancer", "ipFamilies": ["IPv4"], "ports": [{"port": 80, "protocol": "TCP"}]},
        });
        for (field, value) in spec.as_object().unwrap() {
            object["spec"][field] = value.clone();
        }
        let new = Service::of(serde_json::from_value(object).unwrap()).unwrap_or_default();
        let created = format!("{:06}", self.services.len());
        let service = self.services.entry(name.into()).or_insert_with(|| Service {
            created,
            ..Service::default()
        });
        (service.request, service.class, service.external_ips) =
            (new.request, new.class, new.external_ips);
        service
    }

    fn add(&mut self, name: &str) -> &mut Service {
        self.set(name, json!({}), json!({}))
    }

    fn plan(&self) -> Vec<Decision> {
        plan(&self.config, self.nodes.iter().copied(), &self.services)
    }

    fn write(&mut self, key: &Key, change: Change) {
        let service = self.services.get_mut(key).unwrap();
        service.promised.clear();
        service.was_emptied = false;
        (service.recorded, service.has_finalizer) = (None, false);
        match change {
            Change::Assign(addresses) | Change::Restore(addresses) => {
                (service.recorded, service.has_finalizer) = (Some(addresses.clone()), true);
                service.assigned = addresses;
            }
            Change::Release => service.assigned.clear(),
            Change::Disown => {}
        }
    }

    /// Writes plans until one has no change. Returns its problems.
    fn settle(&mut self) -> BTreeMap<Key, String> {
        for _ in 0..20 {
            let decisions = self.plan();
            if decisions.iter().all(|decision| decision.change.is_none()) {
                return decisions
                    .into_iter()
                    .map(|decision| (decision.key, decision.problem.unwrap().to_string()))
                    .collect();
            }
            for Decision { key, change, .. } in decisions {
                change
                    .into_iter()
                    .for_each(|change| self.write(&key, change));
            }
        }
        panic!("the plans do not converge: {self:#?}");
    }

    fn addresses(&self, name: &str) -> String {
        self.services[name].assigned.iter().join(" ")
    }
}

fn ips(text: &str) -> Vec<IpAddr> {
    text.split(' ')
        .map(|address| address.parse().unwrap())
        .collect()
}

fn dual_stack(policy: &str) -> Value {
    json!({"ipFamilies": ["IPv6", "IPv4"], "ipFamilyPolicy": policy})
}

#[test]
fn pending_service_waits_for_the_incumbent_even_if_it_is_older() {
    let mut world = World::with_addresses("'192.0.2.1/32'");
    world.add("old");
    world.add("incumbent").assigned = ips("192.0.2.1");
    assert!(world.settle()["old"].contains("IPv4 addresses of the pool \"lan\" are exhausted"));
    world.set("incumbent", json!({}), json!({"type": "ClusterIP"}));
    assert!(world.settle().is_empty());
    assert_eq!(world.addresses("old"), "192.0.2.1");
    assert!(!world.services["incumbent"].has_finalizer);
}

#[test]
fn older_service_keeps_an_address_assigned_twice() {
    let mut world = World::with_addresses("'192.0.2.1-192.0.2.2'");
    world.add("old").assigned = ips("192.0.2.2");
    world.add("new").assigned = ips("192.0.2.2");
    world.settle();
    assert_eq!(
        [world.addresses("old"), world.addresses("new")],
        ["192.0.2.2", "192.0.2.1"]
    );
}

#[test]
fn address_families_follow_ip_family_policy() {
    let mut world = World::new(
        "{name = 'four', addresses = ['192.0.2.1-192.0.2.3']}, {name = 'six', addresses = ['fd00::1/128']}",
    );
    world.set("both", json!({}), dual_stack("RequireDualStack"));
    world.set("strict", json!({}), dual_stack("RequireDualStack"));
    world.set("modest", json!({}), dual_stack("PreferDualStack"));
    world.set(
        "quiet",
        json!({"metallb.io/address-pool": "four"}),
        dual_stack("PreferDualStack"),
    );
    assert_eq!(world.settle().keys().join(" "), "modest strict");
    let addresses = ["both", "strict", "modest", "quiet"].map(|name| world.addresses(name));
    assert_eq!(
        addresses,
        ["fd00::1 192.0.2.1", "", "192.0.2.2", "192.0.2.3"]
    );
    world.set("both", json!({}), json!({}));
    world.services.remove("strict");
    assert!(world.settle().is_empty());
    assert_eq!(
        [world.addresses("both"), world.addresses("modest")],
        ["192.0.2.1", "fd00::1 192.0.2.2"]
    );
}

#[test]
fn requests_are_honoured_and_can_be_swapped() {
    let mut world = World::new(
        "{name = 'manual', addresses = ['198.51.100.1/32', 'fd00::1/128'], auto_assign = false},
         {name = 'lan', addresses = ['192.0.2.1-192.0.2.4']}",
    );
    world.add("any");
    world.set(
        "pool",
        json!({"metallb.universe.tf/address-pool": "manual"}),
        dual_stack("RequireDualStack"),
    );
    world.set(
        "external",
        json!({}),
        json!({"type": "ClusterIP", "externalIPs": ["192.0.2.3"]}),
    );
    for [one, other] in [["192.0.2.1", "192.0.2.2"], ["192.0.2.2", "192.0.2.1"]] {
        world.set("field", json!({}), json!({"loadBalancerIP": one}));
        world.set(
            "annotation",
            json!({"metallb.io/loadBalancerIPs": other}),
            json!({}),
        );
        assert!(world.settle().is_empty());
        let addresses = ["any", "pool", "field", "annotation"].map(|name| world.addresses(name));
        assert_eq!(addresses, ["192.0.2.4", "fd00::1 198.51.100.1", one, other]);
    }
}

#[test]
fn invalid_request_affects_only_its_service() {
    for (annotation, value, expected) in [
        (
            "loadBalancerIPs",
            "192.0.2.300",
            "\"192.0.2.300\" is not an IP address",
        ),
        ("loadBalancerIPs", "fd00::1", "is not in spec.ipFamilies"),
        (
            "loadBalancerIPs",
            "192.0.2.3, 192.0.2.4",
            "are both requested",
        ),
        ("loadBalancerIPs", "198.51.100.1", "is in no pool"),
        (
            "loadBalancerIPs",
            "192.0.2.1",
            "belongs to the Service incumbent",
        ),
        ("loadBalancerIPs", "192.0.2.2", "belongs to a Node"),
        ("address-pool", "wan", "\"wan\", which is not a pool"),
    ] {
        let mut world = World::with_addresses("'192.0.2.1-192.0.2.9'");
        world.nodes = vec!["192.0.2.2".parse().unwrap()];
        world.set(
            "invalid",
            json!({format!("metallb.io/{annotation}"): value}),
            json!({}),
        );
        world.add("incumbent").assigned = ips("192.0.2.1");
        world.add("later");
        let problems = world.settle();
        assert!(
            problems.len() == 1 && problems["invalid"].contains(expected),
            "{problems:?}"
        );
        assert_eq!(
            ["invalid", "incumbent", "later"].map(|name| world.addresses(name)),
            ["", "192.0.2.1", "192.0.2.3"]
        );
    }
}

#[test]
fn sharing_needs_the_key_other_ports_and_the_same_nodes() {
    let spec = |protocol: &str, policy: &str, app: &str| json!({"ports": [{"port": 53, "protocol": protocol}], "externalTrafficPolicy": policy, "selector": {"app": app}});
    for (policy, key, second, obstacle) in [
        ("Cluster", "dns", spec("UDP", "Cluster", "b"), None),
        ("Local", "dns", spec("UDP", "Local", "a"), None),
        (
            "Cluster",
            "web",
            spec("UDP", "Cluster", "a"),
            Some("does not share it"),
        ),
        (
            "Cluster",
            "dns",
            spec("TCP", "Cluster", "a"),
            Some("53/TCP is taken"),
        ),
        (
            "Cluster",
            "dns",
            spec("UDP", "Local", "a"),
            Some("another node"),
        ),
        (
            "Local",
            "dns",
            spec("UDP", "Local", "b"),
            Some("another node"),
        ),
    ] {
        let mut world = World::with_addresses("'192.0.2.1-192.0.2.2'");
        world.set(
            "first",
            json!({"metallb.universe.tf/allow-shared-ip": "dns"}),
            spec("TCP", policy, "a"),
        );
        world.set(
            "second",
            json!({"metallb.io/allow-shared-ip": key}),
            second.clone(),
        );
        world.settle();
        assert_eq!(
            world.addresses("first") == world.addresses("second"),
            obstacle.is_none(),
            "{second}"
        );
        world.set(
            "second",
            json!({"metallb.io/allow-shared-ip": key, "metallb.io/loadBalancerIPs": "192.0.2.1"}),
            second,
        );
        let problems = world.settle();
        assert_eq!(problems.is_empty(), obstacle.is_none());
        assert!(
            obstacle.is_none_or(|text| problems["second"].contains(text)),
            "{problems:?}"
        );
    }
}

#[test]
fn removed_pool_moves_only_its_services() {
    let mut world = World::new(
        "{name = 'a', addresses = ['192.0.2.1/32']}, {name = 'b', addresses = ['192.0.2.2/31']}",
    );
    world.add("first");
    world.add("second");
    world.settle();
    world.config.pools.remove(0);
    world.settle();
    assert_eq!(
        [world.addresses("first"), world.addresses("second")],
        ["192.0.2.3", "192.0.2.2"]
    );
}

#[test]
fn network_and_broadcast_addresses_come_last() {
    let mut world = World::with_addresses("'192.0.2.255-192.0.3.1'");
    let names = ["a", "b", "c"];
    for name in names {
        world.add(name);
    }
    world.settle();
    assert_eq!(
        names.map(|name| world.addresses(name)),
        ["192.0.3.1", "192.0.2.255", "192.0.3.0"]
    );
}

/// This would not end if a pool, a pod CIDR or the holders of a sharing key were searched for each
/// Service.
#[test]
#[ignore = "slow"]
fn large_pool_serves_many_services() {
    let mut world = World::with_addresses("'fd00::/48'");
    world.nodes = vec!["fd00::/64".parse().unwrap(), "fd00::7".parse().unwrap()];
    let model = world
        .set(
            "0",
            json!({"metallb.io/allow-shared-ip": "all"}),
            json!({"ipFamilies": ["IPv6"]}),
        )
        .clone();
    world
        .services
        .extend((1..50_000).map(|number| (number.to_string().into(), model.clone())));
    let assigned = |decision: Decision| match decision.change {
        Some(Change::Assign(addresses)) => addresses,
        _ => Vec::new(),
    };
    let addresses: BTreeSet<IpAddr> = world.plan().into_iter().flat_map(assigned).collect();
    assert_eq!(addresses.len(), 50_000);
    assert_eq!(addresses.first(), ips("fd00:0:0:1::1").first());
}

#[test]
fn external_ips_do_not_exhaust_a_pool() {
    let mut world = World::with_addresses("'192.0.2.1-192.0.2.2'");
    world.set(
        "greedy",
        json!({}),
        json!({"type": "ClusterIP", "externalIPs": ["192.0.2.1"]}),
    );
    world.add("first");
    world.add("second");
    assert!(world.settle().is_empty());
    assert_eq!(
        ["first", "second"].map(|name| world.addresses(name)),
        ["192.0.2.2", "192.0.2.1"]
    );
}

#[test]
fn node_takes_no_address_away_and_reserves_only_its_own() {
    let mut world = World::with_addresses("'192.0.2.1-192.0.2.9'");
    world.add("old");
    world.settle();
    let addresses = [
        ("InternalIP", "192.0.2.1"),
        ("InternalIP", "0.0.0.0/0"),
        ("Hostname", "192.0.2.2"),
    ]
    .map(|(kind, address)| json!({"type": kind, "address": address}));
    let node = json!({"spec": {"podCIDRs": ["128.0.0.0/1"]}, "status": {"addresses": addresses}});
    world.nodes = serde_json::from_value::<ApiNode>(node).unwrap().networks();
    world.add("new");
    assert!(world.settle()["old"].contains("a Node reports it too"));
    assert_eq!(
        ["old", "new"].map(|name| world.addresses(name)),
        ["192.0.2.1", "192.0.2.2"]
    );
}

#[test]
fn pool_of_a_namespace_is_its_first_choice_and_closed_to_others() {
    let mut world = World::new(
        "{name = 'all', addresses = ['192.0.2.1/32']}, {name = 'own', addresses = ['198.51.100.1-198.51.100.9'], namespaces = ['shop']}",
    );
    world.set(
        "other/address",
        json!({}),
        json!({"loadBalancerIP": "198.51.100.1"}),
    );
    world.set(
        "other/pool",
        json!({"metallb.io/address-pool": "own"}),
        json!({}),
    );
    let names = ["shop/web", "other/first", "other/second"];
    for name in names {
        world.add(name);
    }
    let problems = world.settle();
    assert!(
        ["other/address", "other/pool"]
            .iter()
            .all(|name| problems[*name].contains("for other namespaces"))
    );
    assert_eq!(
        names.map(|name| world.addresses(name)),
        ["198.51.100.1", "192.0.2.1", ""]
    );
}
