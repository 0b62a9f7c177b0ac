use node_api::config::{MembershipKind, PublicAddress};
use node_api::tunnel_keys::encode_key;
use serde_json::json;

use super::*;
use crate::membership::kubernetes::api::{CONTROL_PLANE, KubeNode, REGION};

/// `text` is the name and the InternalIP, then any of `cp`, `region=…`, `external=…`, `old` for a
/// daemon without relays, and `new` for a Node without a daemon.
fn node(text: &str) -> KubeNode {
    let words: Vec<_> = text.split(' ').collect();
    let value = |key: &str| words.iter().find_map(|word| word.strip_prefix(key));
    let mut addresses = vec![json!({"type": "InternalIP", "address": words[1]})];
    addresses.extend(value("external=").map(|ip| json!({"type": "ExternalIP", "address": ip})));
    let mut object = json!({
        "metadata": {"name": words[0], "labels": {}, "annotations": {}},
        "spec": {},
        "status": {"addresses": addresses},
    });
    if words[2..].contains(&"cp") {
        object["metadata"]["labels"][CONTROL_PLANE] = "".into();
    }
    if let Some(region) = value("region=") {
        object["metadata"]["labels"][REGION] = region.into();
    }
    if !words.contains(&"new") {
        let relays = if words.contains(&"old") {
            ""
        } else {
            ",relays"
        };
        object["metadata"]["annotations"] = json!({
            "heddle.dev/endpoints": words[1],
            "heddle.dev/capabilities": format!("vni=1,vxlan-port=8472{relays}"),
            // All Nodes copy one key, which must not give them one id.
            "heddle.dev/public-key": "1".repeat(64),
            "heddle.dev/wireguard-keys": encode_key(&[1; 32]),
        });
    }
    serde_json::from_value(object).unwrap()
}

fn config() -> Config {
    Config {
        node_name: "own".into(),
        membership: MembershipKind::Kubernetes,
        ..Config::default()
    }
}

/// Adds the Nodes one by one, and checks the incremental evaluation against the full one.
fn membership(nodes: &[&str], config: &Config) -> Membership {
    let mut set = NodeSet::default();
    let mut evaluation = None;
    for object in nodes.iter().map(|text| node(text)) {
        set.insert(&object);
        let updated = set.apply_changes(evaluation, &[object.metadata.name], config);
        assert_eq!(updated, set.evaluate(config));
        evaluation = Some(updated);
    }
    let mut membership = Membership::default();
    evaluation.unwrap().nat.describe(&mut membership);
    membership
}

fn hidden(membership: &Membership) -> String {
    let own = membership.known_addresses.is_hidden.then_some("own");
    let peers = membership.behind_nat.hidden.iter().map(String::as_str);
    peers.chain(own).join(" ")
}

#[test]
fn private_workers_are_hidden_only_under_a_public_control_plane() {
    for (nodes, expected) in [
        (&["own 10.0.0.2", "cp 10.0.0.1 cp", "w 192.0.2.9"][..], ""),
        (&["own 192.0.2.2", "cp 192.0.2.1 cp", "cp2 10.0.0.1 cp"], ""),
        (&["own 10.0.0.2", "cp 10.0.0.1 cp external=192.0.2.1"], ""),
        (
            &["own 10.0.0.2", "w 100.64.0.3 new", "cp 192.0.2.1 cp new"],
            "w own",
        ),
        (&["own 192.0.2.1 cp", "w 10.0.0.3 old", "x 192.0.2.4"], "w"),
        (
            &[
                "own 10.0.0.2 region=a",
                "cp 192.0.2.1 cp region=a",
                "w 10.0.0.3 region=b",
            ],
            "w",
        ),
    ] {
        let membership = membership(nodes, &config());
        assert_eq!(hidden(&membership), expected, "{nodes:?}");
        assert_eq!(membership.transit.is_none(), expected.is_empty());
    }
}

#[test]
fn workers_stay_hidden_when_the_control_plane_loses_its_label() {
    for (own, expected) in [("own 10.0.0.2", "w own"), ("own 10.0.0.2 old", "")] {
        let nodes = [own, "w 10.0.0.3", "cp 192.0.2.1 cp", "cp 192.0.2.1"];
        assert_eq!(hidden(&membership(&nodes, &config())), expected);
    }
}

#[test]
fn trusted_control_plane_hides_nobody() {
    let config = Config {
        trusted_networks: Some(vec!["192.0.2.0/24".parse().unwrap()]),
        ..config()
    };
    let membership = membership(&["own 10.0.0.2", "cp 192.0.2.1 cp"], &config);
    assert_eq!(hidden(&membership), "");
}

#[test]
fn only_nodes_that_use_relays_get_distinct_transit_addresses() {
    let nodes = [
        "own 10.0.0.2",
        "a 192.0.2.1 cp",
        "b 192.0.2.2 cp old",
        "v 10.0.0.3",
        "w 10.0.0.4 old",
    ];
    let transit = membership(&nodes, &config()).transit.unwrap();
    assert_eq!(transit.peers.keys().join(" "), "a v");
    assert_eq!(transit.relays.values().join(" "), "a");
    let ids = transit.peers.values().map(|peer| peer.id);
    assert!(ids.chain([transit.own.id]).all_unique());
}

#[test]
fn translated_node_cannot_take_a_hidden_nodes_address() {
    let config = Config {
        public_address: Some(PublicAddress::ExternalIp),
        ..config()
    };
    let nodes = [
        "own 10.0.0.2",
        "cp 10.9.0.1 cp external=192.0.2.1",
        "v 10.0.0.3",
        "w 10.0.0.3 external=192.0.2.7",
    ];
    let membership = membership(&nodes, &config);
    assert_eq!(hidden(&membership), "v own");
    let inner = membership.behind_nat.inner_addresses.values().flatten();
    assert_eq!(inner.format(" ").to_string(), "10.9.0.1");
    assert!(
        membership.warnings[0]
            .text
            .contains("v and w have the same InternalIP 10.0.0.3")
    );
}
