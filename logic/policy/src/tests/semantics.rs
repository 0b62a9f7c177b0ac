//! Details of the API's definition that are easy to miss.

use serde_json::json;

use super::fixtures::{check, cluster_policy, labels, nine_pods, pod, policy, with_policy};
use super::world::{Change, PodOnNode, World};
use crate::{NamedPort, Namespace, Pod, Protocol};

#[test]
fn absent_types_isolate_for_egress_only_with_an_egress_rule() {
    let world = with_policy(json!({}));
    check(&world, &["x/a>y/a TCP/80"], &["y/a>x/a TCP/80"]);
    let world = with_policy(json!({ "policyTypes": [], "egress": [] }));
    check(&world, &["x/a>y/a TCP/80"], &["y/a>x/a TCP/80"]);
    let world = with_policy(json!({ "egress": [{ "to": [{ "podSelector": {} }] }] }));
    check(&world, &[], &["x/a>y/a TCP/80", "y/a>x/a TCP/80"]);
}

#[test]
fn policy_types_select_the_enforced_directions() {
    let world = with_policy(json!({ "policyTypes": ["Egress"], "ingress": [] }));
    check(&world, &["y/a>x/a TCP/80"], &["x/a>y/a TCP/80"]);
    let world = with_policy(json!({ "policyTypes": ["Ingress"], "egress": [{ "to": [] }] }));
    check(&world, &["x/a>y/a TCP/80"], &["y/a>x/a TCP/80"]);
}

#[test]
fn empty_rule_allows_all_and_empty_rule_list_denies_all() {
    let world = with_policy(json!({ "ingress": [{}] }));
    check(
        &world,
        &["y/a>x/a TCP/80", "192.0.2.1>x/a SCTP/7", "y/a>x/a"],
        &[],
    );
    let world = with_policy(json!({ "ingress": [{ "from": [], "ports": [] }] }));
    check(&world, &["y/a>x/a TCP/80", "y/a>x/a"], &[]);
    let world = with_policy(json!({ "ingress": [] }));
    check(
        &world,
        &[],
        &["y/a>x/a TCP/80", "192.0.2.1>x/a SCTP/7", "y/a>x/a"],
    );
}

#[test]
fn allow_rules_of_several_policies_are_combined() {
    let mut world = with_policy(json!({ "ingress": [{ "ports": [{ "port": 80 }] }] }));
    let other = json!({
        "podSelector": { "matchLabels": { "pod": "a" } },
        "ingress": [{ "ports": [{ "port": 81 }] }],
    });
    world.apply(Change::SetPolicy(policy("x", "other", other)));
    check(
        &world,
        &["y/a>x/a TCP/80", "y/a>x/a TCP/81", "y/a>x/b TCP/80"],
        &["y/a>x/b TCP/81", "y/a>x/a TCP/82"],
    );
}

#[test]
fn source_and_destination_must_both_allow() {
    let mut world = with_policy(json!({ "egress": [{ "ports": [{ "port": 80 }] }] }));
    let ingress = json!({ "ingress": [{ "ports": [{ "port": 80 }, { "port": 81 }] }] });
    world.apply(Change::SetPolicy(policy("y", "ingress", ingress)));
    check(
        &world,
        &["x/a>y/b TCP/80", "z/a>y/b TCP/81"],
        &["x/a>y/b TCP/81", "z/a>y/b TCP/82"],
    );
}

#[test]
fn selectors_of_one_peer_must_both_match() {
    let pods = json!({ "matchLabels": { "pod": "b" } });
    let namespaces = json!({ "matchLabels": { "ns": "y" } });
    let from = |peers: serde_json::Value| with_policy(json!({ "ingress": [{ "from": peers }] }));

    let world = from(json!([{ "podSelector": pods, "namespaceSelector": namespaces }]));
    check(
        &world,
        &["y/b>x/a TCP/80"],
        &["y/a>x/a TCP/80", "x/b>x/a TCP/80", "z/b>x/a TCP/80"],
    );
    let world = from(json!([{ "podSelector": pods }, { "namespaceSelector": namespaces }]));
    check(
        &world,
        &["y/b>x/a TCP/80", "y/a>x/a TCP/80", "x/b>x/a TCP/80"],
        &["z/b>x/a TCP/80", "x/c>x/a TCP/80"],
    );
}

#[test]
fn empty_selector_differs_from_an_absent_one() {
    let from = |peer: serde_json::Value| with_policy(json!({ "ingress": [{ "from": [peer] }] }));
    let refused = ["y/a>x/a TCP/80", "192.0.2.1>x/a TCP/80"];
    check(
        &from(json!({ "podSelector": {} })),
        &["x/b>x/a TCP/80"],
        &refused,
    );
    let world = from(json!({ "namespaceSelector": {} }));
    check(&world, &["x/b>x/a TCP/80", "y/a>x/a TCP/80"], &refused[1..]);
}

#[test]
fn negative_requirements_match_absent_labels() {
    let from = |requirement: serde_json::Value| {
        let peer = json!({ "podSelector": { "matchExpressions": [requirement] } });
        with_policy(json!({ "ingress": [{ "from": [peer] }] }))
    };
    let world = from(json!({ "key": "other", "operator": "NotIn", "values": ["b"] }));
    check(&world, &["x/b>x/a TCP/80", "x/c>x/a TCP/80"], &[]);
    let world = from(json!({ "key": "pod", "operator": "NotIn", "values": ["b"] }));
    check(&world, &["x/c>x/a TCP/80"], &["x/b>x/a TCP/80"]);
    let world = from(json!({ "key": "pod", "operator": "DoesNotExist" }));
    check(&world, &[], &["x/b>x/a TCP/80"]);
    let world = from(json!({ "key": "pod", "operator": "Exists" }));
    check(&world, &["x/b>x/a TCP/80"], &["y/b>x/a TCP/80"]);
}

#[test]
fn block_matches_pods_and_ignores_bits_after_the_prefix() {
    let block = json!({ "ipBlock": { "cidr": "192.168.1.7/30" } });
    let world = with_policy(json!({ "ingress": [{ "from": [block] }] }));
    check(
        &world,
        &["y/a>x/a TCP/80", "z/a>x/a TCP/80"],
        &["x/c>x/a TCP/80", "z/b>x/a TCP/80"],
    );
}

#[test]
fn exception_applies_only_to_its_own_ip_block() {
    let except = |other: serde_json::Value| {
        let block = json!({ "cidr": "192.168.1.0/24", "except": ["192.168.1.4/32"] });
        with_policy(json!({ "ingress": [{ "from": [{ "ipBlock": block }, other] }] }))
    };
    let elsewhere = json!({ "ipBlock": { "cidr": "192.0.2.0/24" } });
    check(&except(elsewhere), &["y/b>x/a TCP/80"], &["y/a>x/a TCP/80"]);
    let same = json!({ "ipBlock": { "cidr": "192.168.1.4/31" } });
    check(&except(same), &["y/b>x/a TCP/80", "y/a>x/a TCP/80"], &[]);
    let selector = json!({ "namespaceSelector": { "matchLabels": { "ns": "y" } } });
    check(
        &except(selector),
        &["y/b>x/a TCP/80", "y/a>x/a TCP/80"],
        &[],
    );
}

#[test]
fn port_defaults_to_all_ports_and_protocol_to_tcp() {
    let ports = |port: serde_json::Value| with_policy(json!({ "ingress": [{ "ports": [port] }] }));
    let world = ports(json!({ "port": 80 }));
    check(
        &world,
        &["y/a>x/a TCP/80"],
        &["y/a>x/a UDP/80", "y/a>x/a SCTP/80"],
    );
    let world = ports(json!({ "protocol": "UDP" }));
    check(
        &world,
        &["y/a>x/a UDP/1", "y/a>x/a UDP/65535"],
        &["y/a>x/a TCP/1"],
    );
    let world = ports(json!({}));
    check(&world, &["y/a>x/a TCP/1"], &["y/a>x/a UDP/1"]);
}

#[test]
fn end_port_is_part_of_the_range() {
    let port = json!({ "protocol": "SCTP", "port": 80, "endPort": 82 });
    let world = with_policy(json!({ "ingress": [{ "ports": [port] }] }));
    check(
        &world,
        &["y/a>x/a SCTP/80", "y/a>x/a SCTP/82"],
        &["y/a>x/a SCTP/79", "y/a>x/a SCTP/83", "y/a>x/a TCP/81"],
    );
}

#[test]
fn only_rules_for_all_ports_match_protocols_without_ports() {
    let protocols = json!([{ "protocol": "TCP" }, { "protocol": "UDP" }, { "protocol": "SCTP" }]);
    let world = with_policy(json!({ "ingress": [{ "ports": protocols }] }));
    check(&world, &["y/a>x/a TCP/80"], &["y/a>x/a"]);
}

/// Two pods that call different ports `web`, and a policy that uses the name.
fn with_named_ports(spec: serde_json::Value) -> World {
    let mut world = with_policy(spec);
    for (name, number) in [("a", 8080), ("b", 9090)] {
        let mut changed = world.objects.pods[&format!("x/{name}")].clone();
        let port = NamedPort {
            name: "web".into(),
            protocol: Protocol::Tcp,
            number,
        };
        changed.pod.ports = [port].into();
        world.apply(Change::SetPod(changed));
    }
    world
}

#[test]
fn port_name_for_ingress_is_resolved_by_each_selected_pod() {
    let world = with_named_ports(json!({ "ingress": [{ "ports": [{ "port": "web" }] }] }));
    check(
        &world,
        &[
            "y/a>x/a TCP/8080",
            "y/a>x/b TCP/9090",
            "192.0.2.1>x/b TCP/9090",
        ],
        &["y/a>x/a TCP/9090", "y/a>x/b TCP/8080", "y/a>x/a UDP/8080"],
    );
}

#[test]
fn port_name_for_egress_is_resolved_by_each_peer() {
    let to = |peers: serde_json::Value| {
        let rule = json!({ "to": peers, "ports": [{ "port": "web" }] });
        with_named_ports(json!({ "policyTypes": ["Egress"], "egress": [rule] }))
    };
    let each = ["x/c>x/a TCP/8080", "x/c>x/b TCP/9090"];
    let refused = [
        "x/c>x/a TCP/9090",
        "x/c>x/b TCP/8080",
        "x/c>192.0.2.1 TCP/8080",
    ];
    check(&to(json!([])), &each, &refused);
    check(&to(json!([{ "podSelector": {} }])), &each, &refused);
    // Only pods have named ports, so the name restricts the block to them.
    let block = json!([{ "ipBlock": { "cidr": "192.168.1.1/32" } }]);
    check(&to(block), &each[..1], &refused);
    let block = json!([{ "ipBlock": { "cidr": "192.0.2.0/24" } }]);
    check(&to(block), &[], &refused);
}

#[test]
fn unknown_port_name_matches_nothing() {
    let world = with_policy(json!({
        "ingress": [{ "ports": [{ "port": "unknown" }] }],
        "egress": [{ "ports": [{ "port": "unknown" }] }],
    }));
    check(
        &world,
        &[],
        &["y/a>x/a TCP/80", "y/a>x/a", "x/a>y/a TCP/80", "x/a>y/a"],
    );
    // The right name with another protocol.
    let port = json!({ "protocol": "UDP", "port": "serve-80-tcp" });
    let world = with_policy(json!({ "ingress": [{ "ports": [port] }] }));
    check(&world, &[], &["y/a>x/a TCP/80", "y/a>x/a UDP/80"]);
}

#[test]
fn only_cluster_policies_keep_a_pod_from_reaching_itself() {
    let mut world = with_policy(json!({ "policyTypes": ["Ingress", "Egress"] }));
    check(&world, &["x/a>x/a TCP/80"], &["x/a>x/b TCP/80"]);
    let deny = json!([{"action": "Deny", "from": [{"namespaces": {}}]}]);
    let spec = json!({"tier": "Admin", "subject": {"namespaces": {}}, "ingress": deny});
    world.apply(Change::SetClusterPolicy(cluster_policy("deny", spec)));
    check(&world, &[], &["x/a>x/a TCP/80"]);
}

fn set_pod(world: &mut World, pod: Pod) {
    world.apply(Change::SetPod(PodOnNode { node: 0, pod }));
}

#[test]
fn host_network_pods_match_only_by_address() {
    let mut world = with_policy(json!({ "ingress": [{ "from": [{ "namespaceSelector": {} }] }] }));
    let node = "10.0.0.1";
    set_pod(
        &mut world,
        Pod {
            is_host_network: true,
            ..pod("x", "host", node.parse().unwrap())
        },
    );
    check(&world, &["y/a>x/host TCP/80"], &["x/host>x/a TCP/80"]);
    assert!(
        world.nodes[0]
            .rules()
            .known
            .iter()
            .all(|known| known.to_string() != node)
    );

    let block = json!({ "ipBlock": { "cidr": "10.0.0.0/24" } });
    let spec = json!({ "ingress": [{ "from": [block] }] });
    world.apply(Change::SetPolicy(policy("x", "policy", spec)));
    check(&world, &["x/host>x/a TCP/80"], &["y/a>x/a TCP/80"]);
}

#[test]
fn address_belongs_to_the_newest_pod_that_has_not_ended() {
    let mut world = with_policy(json!({ "ingress": [{ "from": [{ "podSelector": {} }] }] }));
    let address = "192.168.1.100".parse().unwrap();
    let old = pod("x", "old", address);
    set_pod(&mut world, old.clone());
    check(&world, &["x/old>x/a TCP/80"], &["y/a>x/old TCP/80"]);

    // The address is used again, before the end of the old pod is known.
    let new = Pod {
        created: 1,
        ..pod("y", "new", address)
    };
    set_pod(&mut world, new.clone());
    check(&world, &["y/a>y/new TCP/80"], &["y/new>x/a TCP/80"]);
    // A late update of the old pod changes nothing.
    let labelled = Pod {
        labels: labels(&[("late", "true")]).into(),
        ..old.clone()
    };
    set_pod(&mut world, labelled);
    check(&world, &["y/a>y/new TCP/80"], &["y/new>x/a TCP/80"]);

    set_pod(
        &mut world,
        Pod {
            has_ended: true,
            ..new
        },
    );
    check(&world, &["x/old>x/a TCP/80"], &["y/a>x/old TCP/80"]);
    world.apply(Change::RemovePod("x/old".into()));
    check(
        &world,
        &["y/a>192.168.1.100 TCP/80"],
        &["192.168.1.100>x/a TCP/80"],
    );
    assert!(!world.nodes[0].rules().known.contains(&address));
}

#[test]
fn greater_uid_wins_an_address_between_pods_of_equal_age() {
    let mut world = with_policy(json!({ "ingress": [{ "from": [{ "podSelector": {} }] }] }));
    let address = "192.168.1.100".parse().unwrap();
    set_pod(&mut world, pod("y", "p", address));
    set_pod(&mut world, pod("x", "p", address));
    check(&world, &[], &["192.168.1.100>x/a TCP/80"]);
}

#[test]
fn changed_labels_apply_at_once() {
    let spec = json!({
        "podSelector": { "matchLabels": { "isolated": "true" } },
        "ingress": [{ "from": [{ "namespaceSelector": { "matchLabels": { "trusted": "true" } } }] }],
    });
    let mut world = with_policy(spec);
    check(&world, &["y/a>x/a TCP/80"], &[]);
    let mut isolated = world.objects.pods["x/a"].clone();
    isolated.pod.labels = labels(&[("isolated", "true")]).into();
    world.apply(Change::SetPod(isolated));
    check(&world, &["y/a>x/b TCP/80"], &["y/a>x/a TCP/80"]);
    world.apply(Change::SetNamespace(Namespace {
        name: "y".into(),
        labels: labels(&[("trusted", "true")]),
    }));
    check(&world, &["y/a>x/a TCP/80"], &["z/a>x/a TCP/80"]);
    world.apply(Change::RemoveNamespace("y".into()));
    check(&world, &[], &["y/a>x/a TCP/80"]);
}

#[test]
fn unknown_namespace_is_selected_by_an_empty_selector_only() {
    let from = |selector: serde_json::Value| {
        let mut world = nine_pods();
        let spec = json!({ "ingress": [{ "from": [{ "namespaceSelector": selector }] }] });
        world.apply(Change::SetPolicy(policy("x", "policy", spec)));
        world.apply(Change::RemoveNamespace("y".into()));
        world
    };
    check(&from(json!({})), &["y/a>x/a TCP/80"], &[]);
    // Its labels may still turn out to contain the key.
    let requirement = json!({ "key": "untrusted", "operator": "DoesNotExist" });
    let world = from(json!({ "matchExpressions": [requirement] }));
    check(&world, &["z/a>x/a TCP/80"], &["y/a>x/a TCP/80"]);
}

#[test]
fn rules_apply_to_both_families() {
    let mut world = nine_pods();
    for (name, address) in [("a", "fd00::1"), ("b", "fd00::2"), ("c", "fd00::3")] {
        let mut dual = world.objects.pods[&format!("x/{name}")].clone();
        dual.pod.addresses.push(address.parse().unwrap());
        world.apply(Change::SetPod(dual));
    }
    let spec = json!({
        "podSelector": { "matchLabels": { "pod": "a" } },
        "ingress": [{ "from": [
            { "podSelector": { "matchLabels": { "pod": "b" } } },
            { "ipBlock": { "cidr": "2001:db8::/32", "except": ["2001:db8:1::/48"] } },
        ] }],
    });
    world.apply(Change::SetPolicy(policy("x", "policy", spec)));
    check(
        &world,
        &[
            "x/b>x/a TCP/80",
            "fd00::2>fd00::1 TCP/80",
            "2001:db8::1>fd00::1 TCP/80",
        ],
        &[
            "x/c>x/a TCP/80",
            "fd00::3>fd00::1 TCP/80",
            "2001:db8:1::1>fd00::1 TCP/80",
        ],
    );
}
