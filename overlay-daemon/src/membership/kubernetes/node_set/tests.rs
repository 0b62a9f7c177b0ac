//! Tests of the evaluation of Nodes.

use std::net::IpAddr;

use node_api::config::Config;
use node_api::tunnel_keys::encode_key;
use node_api::view::InvalidNode;
use proptest::prelude::*;
use serde_json::json;

use super::{NodeSet, condition, pod_cidrs};
use crate::membership::kubernetes::api::KubeNode;

/// A Node as returned by the API server, including unused fields.
fn node(name: &str, cidr: &str, endpoint: &str, is_deleting: bool) -> KubeNode {
    let key = match endpoint {
        "" => String::new(),
        _ => format!("{:0>64}", endpoint.replace('.', "")),
    };
    let mut object = json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {
            "name": name,
            "uid": "4b7b2e0c",
            "creationTimestamp": "2026-01-01T00:00:00Z",
            "labels": {"kubernetes.io/os": "linux"},
            "annotations": {
                "heddle.dev/endpoints": endpoint,
                "heddle.dev/capabilities": "vni=1,vxlan-port=8472",
                "heddle.dev/public-key": key,
                "volumes.kubernetes.io/controller-managed-attach-detach": "true",
            },
            "managedFields": [{"manager": "kubelet"}],
        },
        "spec": {"podCIDR": cidr, "podCIDRs": [cidr]},
        "status": {
            "images": [{"names": ["a"], "sizeBytes": 1}],
            "addresses": [
                {"type": "Hostname", "address": name},
                {"type": "InternalIP", "address": endpoint},
            ],
            "conditions": [{"type": "Ready", "status": "True"}],
        },
    });
    if is_deleting {
        object["metadata"]["deletionTimestamp"] = "2026-01-01T00:01:00Z".into();
    }
    serde_json::from_value(object).unwrap()
}

fn set(nodes: &[KubeNode]) -> NodeSet {
    let mut set = NodeSet::default();
    for node in nodes {
        set.insert(node);
    }
    set
}

fn config() -> Config {
    Config {
        node_name: "own".into(),
        ..Config::default()
    }
}

fn names(set: &NodeSet) -> Vec<String> {
    let nodes = set.evaluate(&config()).nodes.into_iter();
    nodes.map(|node| node.name.clone()).collect()
}

#[test]
fn unused_metadata_is_dropped() {
    let object = node("a", "10.0.1.0/24", "192.0.2.1", false);
    assert_eq!(object.metadata.annotations.len(), 3);
    assert!(condition(&node("a", "", "", false)).is_none());
}

#[test]
fn first_cidr_of_each_family_is_used() {
    let mut object = node("a", "10.0.1.0/24", "", false);
    object.spec.pod_cidrs = ["fd00:1::/64", "10.0.1.0/24", "10.0.9.0/24"]
        .map(Into::into)
        .into();
    let cidrs: Vec<_> = pod_cidrs(&object).iter().map(ToString::to_string).collect();
    assert_eq!(cidrs, ["fd00:1::/64", "10.0.1.0/24"]);
    object.spec.pod_cidrs.clear();
    assert_eq!(
        pod_cidrs(&object).len(),
        1,
        "podCIDR without podCIDRs, as in old API servers"
    );
}

#[test]
fn node_without_a_running_kubelet_loses_its_cidr_to_another() {
    let mut old = node("old", "10.0.1.0/24", "192.0.2.1", false);
    let new = node("new", "10.0.1.0/24", "192.0.2.2", false);
    // Between running nodes, the view decides.
    assert_eq!(names(&set(&[old.clone(), new.clone()])), ["new", "old"]);
    old.status.conditions[0].status = "Unknown".into();
    let set = set(&[old, new]);
    assert_eq!(names(&set), ["new"]);
    let notes = set.evaluate(&config()).notes;
    assert!(
        notes[0].starts_with("old is excluded: its subnet 10.0.1.0/24 now belongs to new"),
        "{notes:?}"
    );
}

/// Annotations can be written by more users than `status.addresses`.
#[test]
fn endpoints_must_be_addresses_of_the_node() {
    let mut hostile = node("hostile", "10.0.1.0/24", "192.0.2.1", false);
    let mut publish = |endpoints: &str| {
        let annotations = &mut hostile.metadata.annotations;
        annotations.insert("heddle.dev/endpoints".into(), endpoints.into());
        set(std::slice::from_ref(&hostile)).evaluate(&config())
    };
    let evaluation = publish("192.0.2.2,192.0.2.1,192.0.2.3");
    assert_eq!(
        evaluation.nodes[0].endpoints,
        [IpAddr::from([192, 0, 2, 1])]
    );
    let evaluation = publish("192.0.2.2");
    assert!(evaluation.nodes.is_empty());
    let reason = InvalidNode::ForeignEndpoint([192, 0, 2, 2].into());
    assert_eq!(evaluation.rejected["hostile"], reason);
}

#[test]
fn node_being_deleted_keeps_its_cidr_until_another_has_it() {
    let leaving = node("leaving", "10.0.1.0/24", "192.0.2.1", true);
    assert_eq!(names(&set(std::slice::from_ref(&leaving))), ["leaving"]);
    let heir = node("heir", "10.0.1.0/24", "192.0.2.2", false);
    assert_eq!(names(&set(&[leaving, heir])), ["heir"]);
}

#[test]
fn node_without_endpoints_has_no_cidr() {
    let silent = set(&[node("silent", "10.0.1.0/24", "", false)]);
    let nodes = silent.evaluate(&config()).nodes;
    assert_eq!((nodes.len(), nodes[0].pod_cidrs.len()), (1, 0));
}

#[test]
fn own_cidrs_and_different_settings_are_reported() {
    let mut other = node("other", "10.0.2.0/24", "192.0.2.2", false);
    let annotations = &mut other.metadata.annotations;
    annotations.insert(
        "heddle.dev/capabilities".into(),
        "vni=2,vxlan-port=8472".into(),
    );
    let evaluation =
        set(&[node("own", "10.0.1.0/24", "192.0.2.1", false), other]).evaluate(&config());
    assert_eq!(evaluation.own_cidrs.unwrap()[0].to_string(), "10.0.1.0/24");
    assert!(
        evaluation.notes[0].contains("other has vni=2"),
        "{:?}",
        evaluation.notes
    );
    assert_eq!(set(&[]).evaluate(&config()).own_cidrs, None);
}

/// Few names, CIDRs and addresses, so that conflicts are frequent.
fn any_node() -> impl Strategy<Value = KubeNode> {
    (0..5_u8, 0..4_u8, 0..4_u8, any::<bool>()).prop_map(|(name, cidr, endpoint, is_deleting)| {
        node(
            &format!("n{name}"),
            &format!("10.0.{cidr}.0/24"),
            &format!("192.0.2.{endpoint}"),
            is_deleting,
        )
    })
}

/// Nodes without conflicts.
fn distinct_node() -> impl Strategy<Value = KubeNode> {
    (0..8_u8, 0..3_u8).prop_map(|(name, choice)| {
        let (cidr, endpoint) = match choice {
            0 => (String::new(), String::new()),
            choice => {
                let number = 2 * name + choice;
                (format!("10.1.{number}.0/24"), format!("192.0.3.{number}"))
            }
        };
        node(&format!("n{name}"), &cidr, &endpoint, false)
    })
}

#[derive(Clone, Debug)]
enum Step {
    Apply(KubeNode),
    Remove(KubeNode),
}

proptest! {
    /// The result does not depend on the history of events.
    #[test]
    fn evaluation_depends_on_the_final_set_only(
        history in prop::collection::vec(
            prop_oneof![any_node().prop_map(Step::Apply), any_node().prop_map(Step::Remove)], 0..30),
        last in prop::collection::btree_map(0..5_u8, any_node(), 0..5),
        seed in any::<prop::sample::Index>(),
    ) {
        let mut last: Vec<KubeNode> = last.into_iter().map(|(name, mut node)| {
            node.metadata.name = format!("n{name}");
            node
        }).collect();
        let fresh = set(&last);
        let mut evolved = NodeSet::default();
        for step in &history {
            match step {
                Step::Apply(node) => evolved.insert(node),
                Step::Remove(node) => evolved.remove(&node.metadata.name),
            };
        }
        for name in 0..5 {
            evolved.remove(&format!("n{name}"));
        }
        if !last.is_empty() {
            let turn = seed.index(last.len());
            last.rotate_left(turn);
        }
        last.iter().for_each(|node| { evolved.insert(node); });
        prop_assert_eq!(evolved.evaluate(&config()), fresh.evaluate(&config()));
    }

    #[test]
    fn incremental_evaluation_equals_a_full_one(
        history in prop::collection::vec(prop::collection::vec(
            prop_oneof![
                8 => distinct_node().prop_map(Step::Apply),
                2 => distinct_node().prop_map(Step::Remove),
                1 => any_node().prop_map(Step::Apply),
                2 => any_node().prop_map(Step::Remove),
            ], 1..4), 1..30),
    ) {
        let (mut set, mut evaluation) = (NodeSet::default(), None);
        for steps in history {
            let mut changed = Vec::new();
            for step in steps {
                let (node, is_new) = match &step {
                    Step::Apply(node) => (node, set.insert(node)),
                    Step::Remove(node) => (node, set.remove(&node.metadata.name)),
                };
                changed.extend(is_new.then(|| node.metadata.name.clone()));
            }
            let updated = set.apply_changes(evaluation, &changed, &config());
            prop_assert_eq!(&updated, &set.evaluate(&config()));
            evaluation = Some(updated);
        }
    }
}

#[test]
fn wireguard_keys_are_read_from_the_annotation() {
    let annotations = json!({"heddle.dev/wireguard-keys": encode_key(&[7; 32])});
    let object = json!({"metadata": {"name": "peer", "annotations": annotations}});
    let mut nodes = NodeSet::default();
    nodes.insert(&serde_json::from_value(object).unwrap());
    let keys = nodes.evaluate(&Config::default()).nodes[0].tunnel_keys;
    assert_eq!(keys.unwrap().keys, [[7; 32]; 2]);
}
