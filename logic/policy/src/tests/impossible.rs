//! Objects that the API server accepted, although a part of them is impossible.

use serde_json::{Value, json};

use super::fixtures::{check, with_policy};

/// Puts `rule` next to a valid rule; only `rule` may become ineffective.
#[track_caller]
fn check_rule(direction: &str, rule: Value, expected: &str) {
    let valid = json!({ "ports": [{ "port": 81 }] });
    let world = with_policy(json!({ "policyTypes": ["Ingress"], direction: [rule, valid] }));
    if direction == "ingress" {
        check(
            &world,
            &["y/a>x/a TCP/81"],
            &["y/a>x/a TCP/80", "y/a>x/a UDP/80"],
        );
    }
    let problems = world.nodes[0].problems();
    let problems: Vec<String> = problems.map(|problem| problem.to_string()).collect();
    assert_eq!(problems, [format!("x/policy: spec.{expected}")]);
}

#[test]
fn impossible_port_disables_its_rule_only() {
    let cases = [
        (
            json!({ "protocol": "ICMP" }),
            r#"unknown protocol "ICMP"; use "TCP", "UDP" or "SCTP""#,
        ),
        (json!({ "port": 0 }), "0 is not a port; use 1 to 65535"),
        (
            json!({ "port": 65536 }),
            "65536 is not a port; use 1 to 65535",
        ),
        (
            json!({ "port": 80, "endPort": 70000 }),
            "70000 is not a port; use 1 to 65535",
        ),
        (
            json!({ "port": 80, "endPort": 79 }),
            "endPort 79 is less than port 80",
        ),
        (
            json!({ "endPort": 80 }),
            "endPort 80 requires a numeric port",
        ),
        (
            json!({ "port": "web", "endPort": 80 }),
            "endPort 80 requires a numeric port",
        ),
    ];
    for (port, reason) in cases {
        let rule = json!({ "ports": [{ "port": 80 }, port] });
        check_rule("ingress", rule, &format!("ingress[0].ports[1]: {reason}"));
    }
}

#[test]
fn impossible_peer_disables_its_rule_only() {
    let requirement = |requirement: Value| json!({ "matchExpressions": [requirement] });
    let cases = [
        (
            json!({}),
            ": the peer is empty; add a selector or an ipBlock",
        ),
        (
            json!({ "podSelector": {}, "ipBlock": { "cidr": "10.0.0.0/8" } }),
            ": a peer must not contain an ipBlock and a selector; use two peers",
        ),
        (
            json!({ "ipBlock": { "cidr": "10.0.0.1" } }),
            r#".ipBlock.cidr: "10.0.0.1" is not a CIDR such as "10.0.0.0/8""#,
        ),
        (
            json!({ "ipBlock": { "cidr": "0.0.0.0/0", "except": ["10.0.0.0/33"] } }),
            r#".ipBlock.except[0]: "10.0.0.0/33" is not a CIDR such as "10.0.0.0/8""#,
        ),
        (
            json!({ "podSelector": requirement(json!({ "key": "a", "operator": "Gt" })) }),
            r#".podSelector: unknown operator "Gt"; use "In", "NotIn", "Exists" or "DoesNotExist""#,
        ),
        (
            json!({ "namespaceSelector": requirement(json!({ "key": "a", "operator": "NotIn" })) }),
            r#".namespaceSelector: the operator for the label "a" requires values"#,
        ),
    ];
    for (peer, reason) in cases {
        let from = json!({ "from": [{ "namespaceSelector": {} }, peer.clone()] });
        check_rule("ingress", from, &format!("ingress[0].from[1]{reason}"));
        let to = json!({ "to": [peer] });
        check_rule("egress", to, &format!("egress[0].to[0]{reason}"));
    }
}

#[test]
fn policy_with_an_impossible_selector_selects_no_pod() {
    let requirement = json!({ "key": "a", "operator": "Exists", "values": ["b"] });
    let world = with_policy(json!({ "podSelector": { "matchExpressions": [requirement] } }));
    check(&world, &["y/a>x/a TCP/80"], &[]);
    let problem = world.nodes[0].problems().next().unwrap();
    assert_eq!(problem.field, "spec.podSelector");
}

#[test]
fn unknown_policy_type_is_ignored() {
    let world = with_policy(json!({ "policyTypes": ["Ingress", "Forward"] }));
    check(&world, &["x/a>y/a TCP/80"], &["y/a>x/a TCP/80"]);
    let problem = world.nodes[0].problems().next().unwrap();
    assert_eq!(problem.field, "spec.policyTypes[1]");
}

#[test]
fn corrected_policy_has_no_problem() {
    let mut world = with_policy(json!({ "ingress": [{ "ports": [{ "port": 0 }] }] }));
    assert_eq!(world.nodes[0].problems().count(), 1);
    let mut policy = world.objects.policies.values().next().unwrap().clone();
    policy.spec.ingress = None;
    world.nodes[0].set_policy(&policy);
    assert_eq!(world.nodes[0].problems().count(), 0);
}
