//! A pod whose labels are unknown gets no connection that some labels would deny it.

use serde_json::{Value, json};

use super::fixtures::{cluster_policy, nine_pods, pod, policy, port_of, results};
use super::world::{Change, PodOnNode, World};
use crate::{Pod, unknown_labels};

/// The labels of x/a are unknown.
fn world() -> World {
    let mut world = nine_pods();
    let pod = Pod {
        labels: unknown_labels().into(),
        ..pod("x", "a", [192, 168, 1, 1].into())
    };
    world.apply(Change::SetPod(PodOnNode { node: 0, pod }));
    world
}

fn allows(world: &World, ends: &str, port: &str) -> bool {
    results(world, ends, Some(port_of(port)))[0]
}

fn named_b() -> Value {
    json!({"matchLabels": {"pod": "b"}})
}

#[test]
fn only_policies_for_all_pods_allow_connections() {
    let mut world = world();
    let on_port =
        |selector, port| json!({"podSelector": selector, "ingress": [{"ports": [{"port": port}]}]});
    world.apply(Change::SetPolicy(policy("y", "p", on_port(named_b(), 80))));
    assert!(allows(&world, "z/a>x/a", "TCP/81"));
    world.apply(Change::SetPolicy(policy("x", "p", on_port(named_b(), 80))));
    assert!(!allows(&world, "z/a>x/a", "TCP/80") && allows(&world, "z/a>x/b", "TCP/80"));
    assert!(allows(&world, "x/a>z/a", "TCP/80"));
    world.apply(Change::SetPolicy(policy(
        "x",
        "all",
        on_port(json!({}), 81),
    )));
    assert!(allows(&world, "z/a>x/a", "TCP/81") && !allows(&world, "z/a>x/a", "TCP/80"));
}

#[test]
fn cluster_policies_that_may_select_the_pod_only_deny() {
    let admin = |pods: Value, actions: &[&str]| {
        let rules = actions
            .iter()
            .map(|action| json!({"action": action, "from": [{"namespaces": {}}]}));
        let subject = json!({"pods": {"namespaceSelector": {}, "podSelector": pods}});
        let spec =
            json!({"tier": "Admin", "subject": subject, "ingress": rules.collect::<Vec<_>>()});
        let mut world = world();
        world.apply(Change::SetClusterPolicy(cluster_policy("p", spec)));
        allows(&world, "z/a>x/a", "TCP/80")
    };
    assert!(admin(json!({}), &["Accept", "Deny"]) && admin(named_b(), &["Accept"]));
    assert!(!admin(named_b(), &["Accept", "Deny"]) && !admin(named_b(), &["Pass"]));
}

#[test]
fn peer_with_unknown_labels_matches_only_the_empty_selector() {
    let absent = json!({"matchExpressions": [{"key": "untrusted", "operator": "DoesNotExist"}]});
    for (selector, expected) in [(json!({}), true), (absent, false)] {
        let mut world = world();
        let spec = json!({"ingress": [{"from": [{"podSelector": selector}]}]});
        world.apply(Change::SetPolicy(policy("x", "p", spec)));
        assert_eq!(allows(&world, "x/a>x/b", "TCP/80"), expected);
    }
}
