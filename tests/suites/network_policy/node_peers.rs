//! The `nodes` peers of ClusterNetworkPolicies.
use std::net::IpAddr;

use anyhow::ensure;
use lab::inspect::sh;
use lab::kubernetes::{FakeObjects, new_node};
use lab::wait::TIMEOUT;
use lab::{Result, wait};
use serde_json::json;

use super::attempt::Outcome::{Connected, Refused};
use super::cluster_policies::{KIND, define_kind};
use super::testbed::{Testbed, connect, policy};

/// The selected node is refused at all of its addresses, also after a start without the API server.
pub fn node_peers_follow_labels_and_survive_a_restart() -> Result {
    let objects = FakeObjects::default();
    define_kind(&objects);
    // A NetworkPolicy refuses what is passed to it, which is faster than a drop.
    let rules = json!([
        {"action": "Pass", "to": [{"nodes": {"matchLabels": {"role": "control"}}}]},
        {"action": "Accept", "to": [{"networks": ["0.0.0.0/0", "::/0"]}]},
    ]);
    let spec =
        json!({"tier": "Admin", "priority": 1, "subject": {"namespaces": {}}, "egress": rules});
    objects.set(KIND, json!({"metadata": {"name": "nodes"}, "spec": spec}));
    let spec = json!({"podSelector": {}, "policyTypes": ["Egress"]});
    objects.set("networkpolicies", policy("p", &spec));
    let mut testbed = Testbed::with_objects(objects, 24, "")?;
    let client = testbed.add(0, "client", "app=client")?;
    // A node has its bridge only with a pod.
    let _other = testbed.add(1, "other", "app=other")?;
    let addresses = [0, 1].map(|node| {
        let number = node + 1;
        let overlay = [
            format!("10.32.{number}.0"),
            format!("10.32.{number}.1"),
            format!("fd32:0:0:{number}::1"),
        ];
        let overlay = overlay.map(|address| address.parse::<IpAddr>().unwrap());
        [testbed.node_addresses(node), overlay.into()].concat()
    });
    let servers = testbed.members.iter().zip(&addresses);
    let servers =
        servers.map(|(member, addresses)| testbed.serve_in(member.node.space(), addresses, 80));
    let _servers = servers.collect::<Result<Vec<_>>>()?;
    let expect_refused = |refused: Option<usize>| {
        wait::until(TIMEOUT, "the rules for the labels", || {
            for (node, addresses) in addresses.iter().enumerate() {
                let expected = if refused == Some(node) {
                    Refused
                } else {
                    Connected
                };
                for address in addresses {
                    let outcome = connect(client.pod.space(), (*address, 80).into())?;
                    ensure!(outcome == expected, "{address}: {outcome:?}");
                }
            }
            Ok(())
        })
    };
    expect_refused(None)?;
    for selected in [0, 1] {
        select(&testbed, selected);
        expect_refused(Some(selected))?;
    }

    let member = &mut testbed.members[0];
    member.stop(false)?;
    sh(
        member.node.space(),
        "nft flush ruleset; sed -i s/:8000/:8001/ /etc/heddle/kubeconfig",
    )?;
    member.start()?;
    wait::until(TIMEOUT, "the stored policies", || {
        sh(member.node.space(), "nft list table inet heddle_policy")
    })?;
    let outcome = connect(client.pod.space(), (addresses[1][2], 80).into())?;
    ensure!(outcome == Refused, "{outcome:?}");
    expect_refused(Some(1))
}

/// Gives the label to one of the two nodes.
fn select(testbed: &Testbed, selected: usize) {
    let nodes = [0, 1].map(|index| {
        let addresses = testbed.node_addresses(index);
        let addresses = format!("{},{}", addresses[0], addresses[1]);
        let (name, mut node) = new_node(
            testbed.members[index].node.name(),
            &addresses,
            index as u8 + 1,
        );
        let role = if index == selected {
            "control"
        } else {
            "worker"
        };
        node["metadata"]["labels"] = json!({"role": role});
        node["metadata"]["annotations"] = json!({"heddle.dev/endpoints": addresses});
        (name, node)
    });
    testbed.server.update_nodes(nodes.into());
}
