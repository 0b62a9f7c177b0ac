//! The daemon on nodes that differ from the lab's: a second interface, unknown cluster CIDRs, other programs that edit the conflist.

mod chained_plugins;
mod cluster_cidrs;
mod node_address;

use std::fs;
use std::net::SocketAddr;

use anyhow::ensure;
use lab::kubernetes::{FakeApiServer, FakeObjects, node};
use lab::overlay::{Cluster, Member, NEEDS, NODES};
use lab::{Case, Need, Result, cases};
use serde_json::{Value, json};

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS.into_iter().chain([Need::Program("ip")]);
        node_address::nodes_file_selects_the_uplink,
        node_address::electors_select_the_uplink,
        node_address::internal_ip_selects_the_uplink,
        node_address::address_on_the_loopback_interface_is_used,
        node_address::node_that_its_peers_reject_is_not_ready,
        cluster_cidrs::missing_ranges_are_discovered_and_grow,
        cluster_cidrs::family_without_a_range_is_not_used,
        chained_plugins::appended_plugins_stay_and_configured_ones_follow_the_key,
    ]
}

/// The Node of a member of the lab before its daemon has run, with a pod CIDR of each family.
fn new_node(name: &str, addresses: &str, number: u8) -> (String, Value) {
    let cidrs = [
        format!("10.32.{number}.0/24"),
        format!("fd32:0:0:{number:x}::/64"),
    ];
    let (name, mut node) = node(name, addresses, &cidrs[0]);
    node["spec"]["podCIDRs"] = json!(cidrs);
    node["metadata"]["annotations"] = json!({});
    (name, node)
}

/// Three nodes with membership from a fake API server, whose Nodes `change` adapts. The daemons are not started.
fn kubernetes(change: impl Fn(&mut Value)) -> Result<(Cluster, FakeApiServer)> {
    let cluster =
        Cluster::new("membership = \"kubernetes\"\nkubeconfig = \"/etc/heddle/kubeconfig\"")?;
    let nodes = NODES.map(|(name, endpoints, number)| {
        let (name, mut node) = new_node(name, &endpoints.join(","), number);
        change(&mut node);
        (name, node)
    });
    let address: SocketAddr = "192.0.1.1:8000".parse()?;
    let server = FakeApiServer::start_with(
        cluster.fabric.space(),
        address,
        nodes.into(),
        &FakeObjects::default(),
    )?;
    for member in &cluster.members {
        member
            .node
            .run(|| fs::write("/etc/heddle/kubeconfig", FakeApiServer::kubeconfig(address)))?;
    }
    Ok((cluster, server))
}

/// Replaces a text in the configuration of a member.
fn reconfigure(member: &Member, old: &str, new: &str) -> Result {
    const FILE: &str = "/etc/heddle/heddle.toml";
    member.node.run(|| {
        let text = fs::read_to_string(FILE)?;
        ensure!(text.contains(old), "no {old} in {text}");
        Ok(fs::write(FILE, text.replacen(old, new, 1))?)
    })
}
