//! Gossip membership: the nodes are configured with the electors' addresses and a key only.
use std::fs;
use std::net::UdpSocket;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::failure::ensure_fails_with;
use lab::inspect::sh;
use lab::overlay::{Cluster, GOSSIP_KEY, Member, gossip_config, ping_all};
use lab::probe::ping;
use lab::{Result, wait};
use serde_json::Value;

/// The addresses of n1 to n3.
pub const ALL_NODES: [&str; 3] = ["192.0.1.11", "192.0.1.12", "192.0.2.13"];
const FIRST_NODE: [&str; 1] = ["192.0.1.11"];

/// Every node gets its own CIDR, all pods reach each other, and a node can change its address.
pub fn nodes_find_each_other() -> Result {
    let mut cluster = Cluster::new(&gossip_config(&ALL_NODES, ""))?;
    cluster.start()?;
    cluster.ready()?;
    let mut cidrs: Vec<Value> = cluster
        .members
        .iter()
        .map(|member| Ok(member.status()?["pod_cidrs"].clone()))
        .collect::<Result<_>>()?;
    cidrs.sort_by_key(Value::to_string);
    cidrs.dedup();
    ensure!(cidrs.len() == 3, "two nodes have the same CIDR: {cidrs:?}");
    let pods = cluster.pods()?;
    ping_all(&pods)?;
    let third = &cluster.members[2];
    sh(third.node.space(), "ip address flush dev eth0 scope global")?;
    cluster.fabric.address(&third.node, 2, 77)?;
    wait::until(wait::TIMEOUT, "connection to the new address", || {
        ping(pods[0].pod.space(), pods[2].addresses[0])?;
        ping(pods[1].pod.space(), pods[2].addresses[1])
    })
    .map(drop)
}

/// A node with another key gets no CIDR and does not appear as a peer. Random datagrams have no
/// effect.
pub fn node_with_another_key_is_ignored() -> Result {
    let config = gossip_config(&ALL_NODES, "");
    let mut cluster = Cluster::new(&config)?;
    drop(cluster.members.pop());
    cluster.start()?;
    for member in &cluster.members {
        member.wait_ready(1)?;
    }
    let config = config.replace(GOSSIP_KEY, "the secret of another cluster");
    let mut stranger = Member::new(&cluster.fabric, "n4", 2, 14, &config)?;
    stranger.start()?;
    stranger.wait_for("a missing pod CIDR", |status| {
        let problems = status["problems"].to_string();
        status["ready"] == false && problems.contains("no subnet")
    })?;
    let status = cluster.members[0].status()?;
    let peers = status["peers"].as_object().map_or(0, serde_json::Map::len);
    ensure!(peers == 1, "{status:#}");
    cluster.fabric.space().run(|| -> Result {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        for length in 0..200 {
            socket.send_to(&vec![0xa5; length * 7], (FIRST_NODE[0], 7946))?;
        }
        Ok(())
    })?;
    cluster.members[0].wait_ready(1).map(drop)
}

/// A node keeps its CIDR over a restart without the elector. After half of the quarantine time
/// without the elector it rejects new pods, because its claim could expire, until the elector is
/// back. It still deletes pods.
pub fn claim_survives_an_outage_of_the_elector() -> Result {
    let mut cluster = Cluster::new(&gossip_config(&FIRST_NODE, ""))?;
    cluster.start()?;
    cluster.ready()?;
    let cidrs = cluster.members[2].status()?["pod_cidrs"].clone();
    cluster.members[0].stop(true)?;
    cluster.members[2].stop(true)?;
    cluster.members[2].start()?;
    let status = cluster.members[2].wait_for("readiness without the elector", |status| {
        status["ready"] == true
    })?;
    ensure!(status["pod_cidrs"] == cidrs, "{status:#}");
    let accepted = cluster.members[2].add_pod("accepted")?;
    let status = wait::until(2 * wait::TIMEOUT, "unconfirmed claim", || {
        let status = cluster.members[2].status()?;
        let problems = status["problems"].to_string();
        ensure!(
            status["ready"] == false && problems.contains("assigns no new addresses"),
            "{status:#}"
        );
        Ok(status)
    })?;
    ensure!(status["pod_cidrs"] == cidrs, "{status:#}");
    ensure_fails_with(
        cluster.members[2].attach(&cluster.members[2].node.pod("rejected")?, ""),
        "must not allocate addresses",
    )
    .context("a node with an unconfirmed claim added a pod")?;
    cluster.members[2].delete_pod(&accepted.pod)?;
    cluster.members[0].start()?;
    cluster.members[2].wait_for("the confirmed claim", |status| {
        status["ready"] == true && status["pod_cidrs"] == cidrs
    })?;
    cluster.members[2].add_pod("accepted-again").map(drop)
}

pub fn missing_elector_is_a_warning() -> Result {
    let config = gossip_config(&FIRST_NODE, "");
    let mut cluster = Cluster::new(&config.replace("seconds = 60", "seconds = 86401"))?;
    cluster.start()?;
    cluster.ready()?;
    cluster.members[0].stop(true)?;
    let status = cluster.members[1].wait_for("the warning", |status| {
        let warnings = status["warnings"].to_string();
        warnings.contains("1 of 1 electors (192.0.1.11)") && warnings.contains("12 hours")
    })?;
    ensure!(status["ready"] == true, "{status:#}");
    cluster.members[0].start()?;
    cluster.members[1]
        .wait_for("the end of the warning", |status| {
            !status["warnings"].to_string().contains("electors")
        })
        .map(drop)
}

/// Edits of `electors` replace the only elector.
pub fn electors_change_in_single_steps() -> Result {
    let mut cluster = Cluster::new(&gossip_config(&FIRST_NODE, ""))?;
    cluster.start()?;
    let cidrs = |cluster: &Cluster| -> Result<Vec<Value>> {
        let cidrs = |member: &Member| Ok(member.wait_ready(2)?["pod_cidrs"].clone());
        cluster.members.iter().map(cidrs).collect()
    };
    let before = cidrs(&cluster)?;
    for electors in [&ALL_NODES[..2], &ALL_NODES[1..2]] {
        for member in &mut cluster.members {
            let edit = format!("s/^electors.*/electors = {electors:?}/");
            sh(
                member.node.space(),
                &format!("sed -i '{edit}' /etc/heddle/heddle.toml"),
            )?;
            member.stop(false)?;
            member.start()?;
        }
        ensure!(cidrs(&cluster)? == before, "{electors:?}");
    }
    Ok(())
}

/// The routes to a dead node are removed. Its CIDR is in quarantine, so a new node gets another
/// one.
pub fn unreachable_node_is_removed() -> Result {
    let mut cluster = Cluster::new(&gossip_config(&FIRST_NODE, "grace_seconds = 1"))?;
    cluster.start()?;
    cluster.ready()?;
    let cidrs = cluster.members[2].status()?["pod_cidrs"].clone();
    cluster.fabric.plugged(&cluster.members[2].node, false)?;
    cluster.members[2].stop(true)?;
    let first = &cluster.members[0];
    wait::until(wait::TIMEOUT, "removal of n3", || {
        let status = first.status()?;
        ensure!(status["peers"]["n3"]["path"] == "none", "{status:#}");
        let objects = sh(
            first.node.space(),
            "ip route show protocol 176 type unicast; bridge fdb show dev vxlan.heddle",
        )?;
        ensure!(
            !objects.contains("192.0.2.13") && objects.lines().count() == 1,
            "{objects}"
        );
        Ok(())
    })?;
    let config = gossip_config(&FIRST_NODE, "");
    let mut fourth = Member::new(&cluster.fabric, "n4", 2, 14, &config)?;
    fourth.start()?;
    let status = fourth.wait_ready(2)?;
    ensure!(status["pod_cidrs"] != cidrs, "{status:#}");
    first.heddle("forget n3").ok().map(drop)
}

/// A firewall blocks gossip, but not VXLAN. The peers answer probes, so they are kept after the
/// grace period, too.
pub fn peers_that_answer_probes_are_kept_without_gossip() -> Result {
    let mut cluster = Cluster::new(&gossip_config(&FIRST_NODE, "grace_seconds = 1"))?;
    cluster.start()?;
    cluster.ready()?;
    let pods = cluster.pods()?;
    for member in &cluster.members {
        let rule = "type filter hook input priority 0; udp dport 7946 drop;";
        let table = format!("nft 'table inet block {{ chain c {{ {rule} }}; }}'");
        sh(member.node.space(), &table)?;
    }
    let first = &cluster.members[0];
    first.wait_for("the warning", |status| {
        let warnings = status["warnings"].to_string();
        warnings.contains("no gossip from 2 peers")
    })?;
    std::thread::sleep(Duration::from_secs(5));
    for pod in &pods[1..] {
        ping(pods[0].pod.space(), pod.addresses[0])?;
    }
    first.wait_ready(2).map(drop)
}

/// Three nodes claim one of two node CIDRs: one node reports that there is none left.
pub fn exhausted_cluster_cidr_is_reported() -> Result {
    let two_cidrs = "node_prefix_v4 = 17\nnode_prefix_v6 = 49";
    let mut cluster = Cluster::new(&gossip_config(&FIRST_NODE, two_cidrs))?;
    cluster.start()?;
    let rejected = wait::until(wait::TIMEOUT, "node without a CIDR", || {
        let all: Vec<Value> = cluster
            .members
            .iter()
            .map(Member::status)
            .collect::<Result<_>>()?;
        let rejected: Vec<_> = all
            .iter()
            .filter(|status| status["problems"].to_string().contains("are owned"))
            .collect();
        let ready = all.iter().filter(|status| status["ready"] == true).count();
        ensure!(rejected.len() == 1 && ready == 2, "{all:#?}");
        Ok(rejected[0].clone())
    })?;
    ensure!(
        rejected["problems"]
            .to_string()
            .contains("all 2 subnets are owned by other nodes: widen the range"),
        "{rejected:#}"
    );
    Ok(())
}

/// The name of an elector that does not resolve, and two nodes with the same name.
pub fn unresolvable_and_duplicate_names_are_reported() -> Result {
    let mut cluster = Cluster::new(&gossip_config(&["nowhere.invalid"], ""))?;
    cluster.members[0].start()?;
    cluster.members[0].wait_for("the name that does not resolve", |status| {
        status["problems"]
            .to_string()
            .contains("nowhere.invalid\\\" does not resolve")
    })?;
    cluster.members[0].stop(false)?;

    let config = gossip_config(&FIRST_NODE, "");
    let mut cluster = Cluster::new(&config)?;
    cluster.start()?;
    cluster.ready()?;
    let mut duplicate = Member::new(&cluster.fabric, "duplicate", 2, 22, &config)?;
    duplicate.node.run(|| -> Result {
        let file = "/etc/heddle/heddle.toml";
        let text = fs::read_to_string(file)?.replace("\"duplicate\"", "\"n3\"");
        Ok(fs::write(file, text)?)
    })?;
    duplicate.start()?;
    duplicate.wait_for("the duplicate name", |status| {
        status["problems"]
            .to_string()
            .contains("n3: another node at 192.0.2.13:7946 has the same name")
    })?;
    cluster.members[0].wait_ready(2).map(drop)
}
