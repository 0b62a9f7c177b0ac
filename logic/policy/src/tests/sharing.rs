//! Which sets and chains exist, and which of them a change affects.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use base::IpFamily;
use serde_json::{Value, json};

use super::fixtures::{nine_pods, pod, policy, with_policy};
use super::world::Change;
use crate::{
    ChainName, Changes, Compiler, Decision, Direction, ElementChanges, Elements, Namespace,
    NetworkPolicy, Peer, Pod, Ports, RuleSet,
};

fn address(last: u8) -> IpAddr {
    IpAddr::from([192, 168, 1, last])
}

fn chain_of(rules: &RuleSet, last: u8) -> &ChainName {
    &rules.ingress[&address(last)]
}

/// Allows the ports of pods with a label.
fn allow(app: &str, port: Value) -> Value {
    let from = json!([{ "podSelector": { "matchLabels": { "app": app } } }]);
    json!({ "ingress": [{ "from": from, "ports": [{ "port": port }] }] })
}

#[test]
fn pods_with_the_same_policies_share_a_chain() {
    // The pods a and c are on the first node.
    let mut world = with_policy(allow("a", json!(80)));
    let rules = world.nodes[0].rules();
    assert_eq!(rules.known.len(), 6);
    assert_eq!(rules.ingress.len(), 2);
    assert_eq!(chain_of(rules, 1), chain_of(rules, 3));

    let mut spec = allow("a", json!(81));
    spec["podSelector"] = json!({ "matchLabels": { "pod": "c" } });
    world.apply(Change::SetPolicy(policy("x", "other", spec)));
    let rules = world.nodes[0].rules();
    assert_ne!(chain_of(rules, 1), chain_of(rules, 3));
    let chain = &rules.chains[chain_of(rules, 3)];
    assert_eq!(chain.policies, ["x/other".into(), "x/policy".into()]);
    assert_eq!(chain.rules.len(), 2);
    // Both policies contain the same selector.
    assert_eq!(chain.rules[0].peer, chain.rules[1].peer);
    assert_eq!(rules.sets.len(), 2);
}

#[test]
fn pods_with_other_numbers_for_port_names_have_their_own_chain() {
    let mut world = with_policy(allow("a", json!("serve-80-tcp")));
    assert_eq!(world.nodes[0].rules().chains.len(), 1);
    let mut changed = world.objects.pods["x/c"].clone();
    Arc::make_mut(&mut changed.pod.ports)[0].number = 8080;
    world.apply(Change::SetPod(changed));
    assert_eq!(world.nodes[0].rules().chains.len(), 2);
}

#[test]
fn equal_requirements_share_a_set() {
    let selector = |selector: Value| json!({ "from": [{ "podSelector": selector }] });
    let requirement = |values: Value| {
        let expression = json!({ "key": "app", "operator": "In", "values": values });
        selector(json!({ "matchExpressions": [expression] }))
    };
    let world = with_policy(json!({ "ingress": [
        selector(json!({ "matchLabels": { "app": "a" } })),
        requirement(json!(["a"])),
        requirement(json!(["a", "b"])),
        requirement(json!(["b", "a", "b"])),
    ] }));
    let rules = world.nodes[0].rules();
    let peers = rules.chains.values().flat_map(|chain| &chain.rules);
    let peers: Vec<_> = peers.map(|rule| &rule.peer).collect();
    assert_eq!(peers[0], peers[1]);
    assert_eq!(peers[2], peers[3]);
    assert_ne!(peers[0], peers[2]);
    assert_eq!(rules.sets.len(), 4);
}

#[test]
fn only_policies_of_local_pods_have_sets() {
    let mut spec = allow("a", json!(80));
    spec["podSelector"] = json!({ "matchLabels": { "pod": "b" } });
    let world = with_policy(spec);
    assert!(world.nodes[0].rules().sets.is_empty());
    assert_eq!(world.nodes[1].rules().sets.len(), 2);
}

#[test]
fn remote_pod_changes_only_the_sets_that_select_it() {
    let mut world = with_policy(allow("a", json!(80)));
    world.apply(Change::SetPolicy(policy(
        "x",
        "other",
        allow("b", json!(80)),
    )));
    let compiler = &mut world.nodes[0];
    compiler.take_changes();

    let mut new = pod("x", "new", address(100));
    compiler.set_pod(new.clone());
    assert!(compiler.take_changes().is_empty());

    Arc::make_mut(&mut new.labels).insert("app".into(), "a".into());
    compiler.set_pod(new.clone());
    let changes = compiler.take_changes();
    let [(set, elements)] = changes.elements.iter().collect::<Vec<_>>()[..] else {
        panic!("{changes:?}");
    };
    assert!(set.as_str().ends_with("-4"));
    let added = Elements::Addresses(BTreeSet::from([address(100)]));
    let removed = Elements::Addresses(BTreeSet::new());
    assert_eq!(*elements, ElementChanges { added, removed });
    let others = Changes {
        elements: Default::default(),
        ..changes
    };
    assert!(others.is_empty());

    // A change that has been undone is none.
    compiler.remove_pod(&new.uid);
    compiler.set_pod(new);
    assert!(compiler.take_changes().is_empty());
}

#[test]
fn new_version_of_a_policy_replaces_its_chain_only() {
    let mut world = with_policy(allow("a", json!(80)));
    let other = json!({ "podSelector": { "matchLabels": { "pod": "b" } } });
    world.apply(Change::SetPolicy(policy("y", "other", other)));
    let compiler = &mut world.nodes[0];
    compiler.take_changes();

    compiler.set_policy(&policy("x", "policy", allow("a", json!(80))));
    assert!(compiler.take_changes().is_empty());

    compiler.set_policy(&policy("x", "policy", allow("a", json!(81))));
    let changes = compiler.take_changes();
    let chain = chain_of(compiler.rules(), 1).clone();
    let expected = Changes {
        replaced_chains: BTreeSet::from([chain]),
        ..Changes::default()
    };
    assert_eq!(changes, expected);
}

#[test]
fn policy_that_is_added_again_keeps_its_chain() {
    let mut world = with_policy(allow("a", json!(80)));
    let compiler = &mut world.nodes[0];
    compiler.remove_policy("x", "policy");
    compiler.set_policy(&policy("x", "policy", allow("a", json!(80))));
    assert!(compiler.take_changes().is_empty());
}

#[test]
fn blocks_of_a_rule_share_a_set() {
    let blocks = (0..10_000u32).map(|number| {
        let [_, _, high, low] = number.to_be_bytes();
        json!({ "ipBlock": { "cidr": format!("10.{high}.{low}.0/25") } })
    });
    let mut blocks: Vec<_> = blocks.collect();
    blocks.push(json!({ "ipBlock": { "cidr": "10.0.0.128/25" } }));
    let world = with_policy(json!({ "ingress": [{ "from": blocks }] }));
    let sets = world.nodes[0].rules().sets.values();
    let sets = sets.filter(|set| matches!(set, Elements::Networks(_)));
    let sets: Vec<_> = sets.collect();
    let [Elements::Networks(networks)] = sets[..] else {
        panic!("{} sets", sets.len());
    };
    assert_eq!(networks.len(), 10_000);
    assert!(networks.contains(&"10.0.0.0/24".parse().unwrap()));
}

#[test]
fn number_of_sets_is_bounded_for_selectors() {
    let peers = (0..1000)
        .map(|number| json!({ "podSelector": { "matchLabels": { "app": number.to_string() } } }));
    let from: Vec<_> = peers.collect();
    let mut world = with_policy(json!({ "ingress": [{ "from": from }] }));
    let rules = world.nodes[0].rules();
    assert!(rules.sets.len() < 490, "{}", rules.sets.len());
    let peers: BTreeSet<_> = rules.chains[chain_of(rules, 1)]
        .rules
        .iter()
        .map(|rule| format!("{:?}", rule.peer))
        .collect();
    assert_eq!(peers.len(), 1000);
    world.apply(Change::RemovePolicy("x".into(), "policy".into()));
    assert!(world.nodes[0].rules().sets.is_empty());
}

#[test]
fn node_with_one_family_has_no_sets_for_the_other() {
    let mut compiler = Compiler::for_family(IpFamily::Ipv6);
    let spec = json!({ "ingress": [{ "from": [
        { "podSelector": {} },
        { "ipBlock": { "cidr": "10.0.0.0/8" } },
        { "ipBlock": { "cidr": "2001:db8::/32" } },
    ] }] });
    compiler.set_policy(&policy("x", "policy", spec));
    let local = Pod {
        is_local: true,
        ..pod("x", "a", "fd00::1".parse().unwrap())
    };
    compiler.set_pod(local);
    compiler.take_changes();
    let names = compiler.rules().sets.keys();
    let names: Vec<_> = names.map(|name| name.as_str()).collect();
    // The pods, the block, the nodes in the block, and all nodes.
    assert_eq!(names.len(), 4);
    assert!(names.iter().all(|name| name.ends_with("-6")));
}

/// A new version with other names would replace all sets of a running node.
#[test]
fn chain_and_set_names_are_stable_across_versions() {
    let mut spec = allow("a", json!("serve-80-tcp"));
    spec["egress"] = json!([
        { "to": [{ "namespaceSelector": { "matchLabels": { "ns": "y" } } }], "ports": [{ "port": "web" }] },
        { "to": [{ "ipBlock": { "cidr": "0.0.0.0/0" } }] },
    ]);
    let world = with_policy(spec);
    let rules = world.nodes[0].rules();
    let chains = rules.chains.keys().map(|name| name.as_str());
    let sets = rules.sets.keys().map(|name| name.as_str());
    let expected = [
        "in-29c59567fa3823e0",
        "out-e3b19d26e539670c",
        "b-da2fc11dfaff4747-4",
        "n-a5229202926c1e3b-4",
        "n-e0ebb4eb741fe7fe-4",
        "n-e0ebb4eb741fe7fe-6",
        "p-fa610817d0b7a624-4",
        "p-fa610817d0b7a624-6",
        "s-3ff7731945f42e8f-4",
        "s-3ff7731945f42e8f-6",
    ];
    assert_eq!(chains.chain(sets).collect::<Vec<_>>(), expected);
}

#[test]
fn decision_names_the_rule_or_the_policies() {
    let world = with_policy(json!({ "egress": [{ "ports": [{ "port": 80 }] }] }));
    let rules = world.nodes[0].rules();
    let (source, destination) = (address(1), address(4));
    let tcp = Some(crate::Protocol::Tcp);
    let Decision::Allowed {
        egress: Some(rule),
        ingress: None,
    } = rules.decide(source, destination, tcp, Some(80))
    else {
        panic!("refused, or by another rule");
    };
    assert_eq!((&*rule.policy, rule.peer), ("x/policy", Peer::Any));
    assert!(matches!(rule.ports, Ports::Ranges(_)));
    let refused = |direction| Decision::Refused {
        direction,
        rule: None,
        policies: vec!["x/policy".into()],
    };
    let decision = rules.decide(source, destination, tcp, Some(81));
    assert_eq!(decision, refused(Direction::Egress));
    let decision = rules.decide(destination, source, tcp, Some(80));
    assert_eq!(decision, refused(Direction::Ingress));
}

#[test]
fn objects_and_rules_can_be_stored_as_json() {
    let mut world = with_policy(json!({
        "ingress": [{ "from": [{ "podSelector": {} }, { "ipBlock": { "cidr": "::/0" } }] }],
        "egress": [{ "ports": [{ "port": "serve-80-tcp" }, { "port": 1, "endPort": 2 }] }],
    }));
    let rules = world.nodes[0].rules().clone();
    let stored = serde_json::to_string(&rules).unwrap();
    assert_eq!(serde_json::from_str::<RuleSet>(&stored).unwrap(), rules);

    let policy = world.objects.policies.values().next().unwrap();
    let stored = serde_json::to_value(policy).unwrap();
    assert_eq!(
        stored["metadata"],
        json!({ "namespace": "x", "name": "policy" })
    );
    let restored: NetworkPolicy = serde_json::from_value(stored).unwrap();
    assert_eq!(restored, *policy);
    let pod = &world.objects.pods["x/a"].pod;
    let stored = serde_json::to_string(pod).unwrap();
    assert_eq!(serde_json::from_str::<Pod>(&stored).unwrap(), *pod);
    world.apply(Change::SetNamespace(Namespace {
        name: "x".into(),
        labels: Default::default(),
    }));
    assert_eq!(*world.nodes[0].rules(), rules);
    assert_ne!(*nine_pods().nodes[0].rules(), rules);
}
