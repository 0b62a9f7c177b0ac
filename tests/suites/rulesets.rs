//! Compares `nft list ruleset` on four typical nodes with the snapshots in `rulesets/`, so that the
//! diff of a change shows what it does to the rules. CONTRIBUTING.md says how to update them.

use std::fs;
use std::time::Duration;

use anyhow::ensure;
use itertools::Itertools;
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, NEEDS, gossip_config};
use lab::{Case, Need, Result, cases, find, wait};
use regex_lite::Regex;
use serde_json::json;

use crate::docker::stand_in::StandIn;
use crate::encryption::{EXPOSED, wait_for_path};
use crate::network_policy::testbed::{self as policies, policy};
use crate::networks::containers::Containers;
use crate::services::testbed::{self as services, service};

const DIRECTORY: &str = "tests/suites/rulesets";
/// How long a ruleset may differ from its snapshot. Each update of a snapshot takes this long.
const TIMEOUT: Duration = Duration::from_secs(30);

pub fn cases() -> Vec<Case> {
    // Other versions of `nft` print the same rules differently, and the daemon writes other rules
    // without the log or in a user namespace.
    let needs = [
        Need::NftVersion("1.0.6"),
        Need::LimitedLog,
        Need::InitialUserNamespace,
    ];
    cases![
        NEEDS.into_iter().chain(needs);
        docker_host,
        encrypting_host: [Need::Link("wireguard")],
        kubernetes_node_with_policies,
        kubernetes_node_with_services,
    ]
}

fn docker_host() -> Result {
    const PORTS: &str =
        r#"{"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]}"#;
    let cluster = two_hosts("")?;
    let (host, peer) = (&cluster.members[0], &cluster.members[1]);
    let mut docker = StandIn::start(host)?;
    docker.create_network("shop", &json!({}))?;
    docker.create_network("pg", &json!({"ports": "5432"}))?;
    let _containers = [docker.run("web", "shop")?, docker.run("db", "pg")?];
    // The driver passes a container's ports to the plugins in the same way.
    let mut others = Containers::default();
    others.connect_with(host, "proxy", "heddle", "", PORTS)?;
    others.connect(peer, "cart", "shop")?;
    expect_snapshot(
        "docker_host",
        "A host with three containers: one in the network shop, one in the network pg, which allows \
         only port 5432, and one in the default network, which publishes port 8080. Its peer has \
         another container in shop. Docker's own rules are not shown.",
        host,
    )
}

fn encrypting_host() -> Result {
    let cluster = two_hosts(EXPOSED)?;
    let host = &cluster.members[0];
    wait_for_path(host, true)?;
    let _container = host.add_pod("web")?;
    expect_snapshot(
        "encrypting_host",
        "A host with one container. It trusts no network, so it encrypts the traffic to its peer.",
        host,
    )
}

fn kubernetes_node_with_policies() -> Result {
    let testbed = policies::Testbed::new()?;
    let _pods = [
        testbed.add(0, "db", "app=db")?,
        testbed.add(0, "cache", "app=cache")?,
        testbed.add(1, "web", "app=web")?,
    ];
    let spec = json!({
        "podSelector": {"matchLabels": {"app": "db"}},
        "policyTypes": ["Ingress", "Egress"],
        "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "web"}}}], "ports": [{"port": 5432}]}],
        "egress": [{"to": [{"ipBlock": {"cidr": "198.51.100.0/24"}}], "ports": [{"port": 443}]}],
    });
    testbed.objects.set("networkpolicies", policy("db", &spec));
    testbed.wait_until_applied()?;
    expect_snapshot(
        "kubernetes_node_with_policies",
        "A node with two pods. A NetworkPolicy lets the first accept port 5432 from a pod on the \
         other node, and connect to port 443 in 198.51.100.0/24.",
        &testbed.members[0],
    )
}

fn kubernetes_node_with_services() -> Result {
    let testbed = services::Testbed::new("")?;
    testbed.objects.set("services", service(&json!({})));
    testbed.set_endpoints(&[0, 2]);
    for address in &testbed.pods[2].addresses {
        testbed.wait_for_element("table", &format!("{address} . 8080"), true)?;
    }
    expect_snapshot(
        "kubernetes_node_with_services",
        "One of three nodes that replace kube-proxy. A NodePort Service with a TCP and a UDP port \
         has one endpoint on this node, and one on another.",
        &testbed.cluster.members[0],
    )
}

/// Two ready hosts with a router between them. They start in turn, so that each always gets the
/// same subnet.
fn two_hosts(config: &str) -> Result<Cluster> {
    let config = format!("names = true\n{config}");
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], &config))?;
    cluster.members.remove(1);
    for (peers, member) in cluster.members.iter_mut().enumerate() {
        // A new namespace inherits this setting from the machine.
        sh(member.node.space(), "sysctl -qw net.ipv4.ip_forward=0")?;
        member.start()?;
        member.wait_ready(peers)?;
    }
    cluster.ready()?;
    Ok(cluster)
}

fn expect_snapshot(name: &str, description: &str, member: &Member) -> Result {
    let directory = find::workspace().join(DIRECTORY);
    let stored = fs::read_to_string(directory.join(format!("{name}.snap"))).unwrap_or_default();
    // The features write their tables independently, so wait for the last of them. After a timeout,
    // insta shows the difference, or records it.
    let _ = wait::until(TIMEOUT, "recorded ruleset", || {
        ensure!(stored.ends_with(&format!("---\n{}\n", listing(member)?)));
        Ok(())
    });
    let listing = listing(member)?;
    insta::with_settings!({
        description => description,
        omit_expression => true,
        prepend_module_to_snapshot => false,
        snapshot_path => directory,
    }, {
        insta::assert_snapshot!(name, listing);
    });
    Ok(())
}

/// The output of `nft list ruleset` without counts, and with the tables sorted.
fn listing(member: &Member) -> Result<String> {
    let mut nft = member.node.command("nft");
    let text = nft.args(["--stateless", "list", "ruleset"]).ok()?;
    // Each rule of `inet heddle` has a digest of all of them, so any change would touch all lines.
    let text = Regex::new(r#" comment "heddle [0-9a-f]{16}""#)?.replace_all(&text, "");
    let tables = text.trim_end().split_terminator("\n}");
    Ok(tables.map(sorted_table).sorted().join("\n\n"))
}

/// The kernel lists sets and chains in the order of their creation, which depends on timing.
fn sorted_table(table: &str) -> String {
    let (header, body) = table.trim().split_once('\n').unwrap_or((table.trim(), ""));
    let (chains, sets): (Vec<_>, Vec<_>) = body
        .split("\n\n")
        .sorted()
        .partition(|object| object.starts_with("\tchain "));
    let sets = sets.into_iter().map(sorted_set);
    let objects = sets.chain(chains.into_iter().map(str::to_owned));
    format!("{header}\n{}\n}}", objects.format("\n\n"))
}

/// Puts the elements in order, one on each line. Those of a dynamic set depend on the traffic, and
/// are left out.
fn sorted_set(set: &str) -> String {
    let Some((definition, elements)) = set.split_once("\t\telements = { ") else {
        return set.to_owned();
    };
    if definition.contains("flags dynamic") {
        return format!("{definition}\t}}");
    }
    let elements = elements.trim_end_matches(" }\n\t}").split(',');
    let lines = elements.map(str::trim).sorted().join(",\n\t\t\t");
    format!("{definition}\t\telements = {{\n\t\t\t{lines}\n\t\t}}\n\t}}")
}
