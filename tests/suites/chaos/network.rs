//! Packet loss between the nodes, in both directions or in one.
use std::time::{Duration, Instant};

use anyhow::ensure;
use lab::Result;
use lab::inspect::sh;
use lab::overlay::{Cluster, Member};
use lab::probe::ping;

use crate::chaos::{node_cidrs, one_elector};

const PARTITION_TIME: Duration = Duration::from_secs(6);

/// Every node loses 40 % of the gossip and VXLAN datagrams it receives. No peer is removed, and no
/// node CIDR changes.
pub fn packet_loss_removes_no_peer() -> Result {
    let mut cluster = Cluster::new(&one_elector())?;
    cluster.start()?;
    cluster.ready()?;
    let pods = cluster.pods()?;
    let before = node_cidrs(&cluster)?;
    let rule = "udp dport { 7946, 8472 } numgen random mod 10 < 4 drop";
    cluster
        .members
        .iter()
        .try_for_each(|member| add_ingress_rule(member, rule))?;
    let seconds = crate::chaos::seconds(8);
    for _ in 0..seconds {
        std::thread::sleep(Duration::from_secs(1));
        for member in &cluster.members {
            let status = member.status()?;
            let peers = status["peers"].as_object().map_or(0, serde_json::Map::len);
            ensure!(peers == 2, "{status:#}");
            let routes = sh(
                member.node.space(),
                "ip route show protocol 176 type unicast",
            )?;
            ensure!(routes.lines().count() == 2, "{routes}");
        }
    }
    cluster.members.iter().try_for_each(remove_ingress_rule)?;
    let start = Instant::now();
    cluster.ready()?;
    println!(
        "40 % loss for {seconds} s: all peers established {:.1} s after it ended",
        start.elapsed().as_secs_f64()
    );
    ensure!(node_cidrs(&cluster)? == before, "a node CIDR has changed");
    ping(pods[0].pod.space(), pods[2].addresses[0]).map(drop)
}

/// The elector receives no gossip from n3, which receives everything; then the reverse. Pods still
/// reach each other.
pub fn one_way_partition_recovers() -> Result {
    let mut cluster = Cluster::new(&one_elector())?;
    cluster.start()?;
    cluster.ready()?;
    let pods = cluster.pods()?;
    let before = node_cidrs(&cluster)?;
    for (receiver, sender) in [(0, "192.0.2.13"), (2, "192.0.1.11")] {
        let rule = format!("ip saddr {sender} udp dport 7946 drop");
        add_ingress_rule(&cluster.members[receiver], &rule)?;
        std::thread::sleep(PARTITION_TIME);
        ping(pods[0].pod.space(), pods[2].addresses[0])?;
        ping(pods[2].pod.space(), pods[0].addresses[1])?;
        remove_ingress_rule(&cluster.members[receiver])?;
        let start = Instant::now();
        cluster.ready()?;
        println!(
            "n{} without gossip from {sender} for {PARTITION_TIME:?}: all peers established {:.1} s after it ended",
            receiver + 1,
            start.elapsed().as_secs_f64()
        );
    }
    ensure!(node_cidrs(&cluster)? == before, "a node CIDR has changed");
    Ok(())
}

/// Applies a rule to the packets that a node receives, before any other rule.
fn add_ingress_rule(member: &Member, rule: &str) -> Result {
    sh(
        member.node.space(),
        &format!("nft 'table inet loss {{ chain c {{ type filter hook prerouting priority -500; {rule}; }}; }}'"),
    )
    .map(drop)
}

fn remove_ingress_rule(member: &Member) -> Result {
    sh(member.node.space(), "nft delete table inet loss").map(drop)
}
