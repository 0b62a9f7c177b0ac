//! Claims of node CIDRs, node names, and `heddle forget`.
use std::fs;

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Member, ping_all};
use lab::{Result, wait};
use serde_json::Value;

use crate::etcd::{cluster, config};

/// Each node gets its own CIDRs, and all pods reach each other. Keys of other programs remain as
/// they are.
pub fn nodes_claim_cidrs_and_connect() -> Result {
    let (mut cluster, store) = cluster(1, "")?;
    for key in [
        "/heddle",
        "/heddle-other/claims/10.32.0.0/24",
        "/registry/x",
    ] {
        store.ctl(0, &format!("put {key} foreign"))?;
    }
    cluster.start()?;
    cluster.ready()?;
    ping_all(&cluster.pods()?)?;
    let claims = store.claims(0)?;
    for member in &cluster.members {
        let status = member.status()?;
        let cidrs: Vec<&str> = status["pod_cidrs"]
            .as_array()
            .unwrap()
            .iter()
            .flat_map(|cidr| cidr.as_str())
            .collect();
        let owned = claims.iter().filter(|(_, node)| node == member.node.name());
        ensure!(
            cidrs == owned.map(|(cidr, _)| cidr).collect::<Vec<_>>(),
            "{claims:?} {status:#}"
        );
        ensure!(cidrs.len() == 2, "{cidrs:?}");
    }
    let foreign = store.ctl(0, "get --prefix / --print-value-only")?;
    ensure!(foreign.matches("foreign").count() == 3, "{foreign}");
    let doctor = cluster.members[0]
        .heddle("doctor --verbose")
        .output()?
        .stdout;
    ensure!(
        doctor.contains("all nodes are registered in etcd"),
        "{doctor}"
    );
    ensure!(
        doctor.contains("plain HTTP") && !doctor.contains("by client certificates"),
        "{doctor}"
    );
    Ok(())
}

pub fn packets_for_an_absent_nodes_claim_are_rejected() -> Result {
    let (mut cluster, _store) = cluster(1, "grace_seconds = 1")?;
    cluster.start()?;
    cluster.ready()?;
    let absent = cluster.members[2].add_pod("logs")?.addresses[0];
    cluster.members[2].stop(false)?;
    cluster.fabric.plugged(&cluster.members[2].node, false)?;
    let is_rejected = format!("ip route get {absent} 2>&1 | grep 'No route to host'");
    wait::until(wait::TIMEOUT * 2, "the unreachable route", || {
        sh(cluster.members[0].node.space(), &is_rejected).map(drop)
    })
}

/// A second node with the name of a running one gets no CIDR. A removed node is forgotten at once,
/// and its CIDRs become free.
pub fn running_node_keeps_its_name_and_cidrs() -> Result {
    let two_cidrs = "node_prefix_v4 = 17\nnode_prefix_v6 = 49";
    let (mut cluster, store) = cluster(1, two_cidrs)?;
    let (first, others) = cluster.members.split_at_mut(1);
    first[0].start()?;
    first[0].wait_ready(0)?;
    others[0].start()?;
    others[0].wait_ready(1)?;
    let owned = store.claims(0)?;

    let mut duplicate = Member::new(
        &cluster.fabric,
        "duplicate",
        2,
        22,
        &config(&store, two_cidrs),
    )?;
    duplicate.node.run(|| -> Result {
        let file = "/etc/heddle/heddle.toml";
        let text = fs::read_to_string(file)?.replace("\"duplicate\"", "\"n1\"");
        Ok(fs::write(file, text)?)
    })?;
    duplicate.start()?;
    duplicate.wait_for("the duplicate name", |status| {
        let problems = status["problems"].to_string();
        problems.contains("n1: another node at 192.0.1.11, fd00:1::11 has the same name")
    })?;
    duplicate.stop(true)?;

    others[1].start()?;
    others[1].wait_for("the exhausted range", |status| {
        let problems = status["problems"].to_string();
        problems.contains("all 2 subnets are owned by other nodes")
    })?;
    ensure!(store.claims(0)? == owned);
    first[0].wait_ready(1)?;

    others[0].stop(true)?;
    first[0].heddle("forget n2 --force").ok()?;
    let status = others[1].wait_ready(1)?;
    let released = owned.iter().filter(|(_, node)| node == "n2");
    let released: Vec<&String> = released.map(|(cidr, _)| cidr).collect();
    ensure!(
        status["pod_cidrs"] == serde_json::json!(released),
        "{owned:?} {status:#}"
    );
    first[0].wait_ready(1)?;
    Ok(())
}

/// The pods of a renamed node stay reachable, and its peers forget the previous name.
pub fn renamed_node_keeps_its_cidrs() -> Result {
    let (mut cluster, _store) = cluster(1, "")?;
    cluster.start()?;
    cluster.ready()?;
    let pods = cluster.pods()?;
    let second = &mut cluster.members[1];
    let cidrs = second.status()?["pod_cidrs"].clone();
    second.stop(true)?;
    sh(
        second.node.space(),
        r#"sed -i 's/"n2"/"renamed"/' /etc/heddle/heddle.toml"#,
    )?;
    second.start()?;
    ensure!(second.wait_ready(2)?["pod_cidrs"] == cidrs);
    for peer in [0, 2] {
        cluster.members[peer].wait_for("the new name", |status| {
            status["peers"]["n2"].is_null() && status["peers"]["renamed"]["state"] == "established"
        })?;
    }
    ping_all(&pods)
}

/// A host with a copy of a running node's state uses none of its CIDRs, and gets its own with
/// another name.
pub fn clone_is_reported_and_joins_with_another_name() -> Result {
    let (mut cluster, _store) = cluster(1, "")?;
    let [original, clone, _] = &mut cluster.members[..] else {
        anyhow::bail!("a cluster has three members");
    };
    original.start()?;
    let cidrs = original.wait_ready(0)?["pod_cidrs"].clone();
    sh(
        clone.node.space(),
        r#"mkdir -p /var/lib/heddle; sed -i 's/"n2"/"n1"/' /etc/heddle/heddle.toml"#,
    )?;
    for file in ["/var/lib/heddle/etcd.json", "/var/lib/heddle/node.json"] {
        let content = wait::until(wait::TIMEOUT, file, || {
            original.node.run(|| -> Result<_> { Ok(fs::read(file)?) })
        })?;
        clone.node.run(|| fs::write(file, content))?;
    }
    clone.start()?;
    let status = clone.wait_for("the report", |status| {
        status["problems"]
            .to_string()
            .contains("is a clone of the node at 192.0.1.11")
    })?;
    ensure!(status["pod_cidrs"] == serde_json::json!([]), "{status:#}");
    clone.stop(true)?;
    sh(
        clone.node.space(),
        r#"sed -i 's/"n1"/"n2"/' /etc/heddle/heddle.toml"#,
    )?;
    clone.start()?;
    ensure!(clone.wait_ready(1)?["pod_cidrs"] != cidrs);
    ensure!(original.wait_ready(1)?["pod_cidrs"] == cidrs);
    Ok(())
}

/// The clocks of the nodes differ by days, and one is set to another year between two runs. All
/// nodes keep their claims.
pub fn claims_do_not_depend_on_clocks() -> Result {
    const DAY: u64 = 86_400;
    let (mut cluster, store) = cluster(1, "")?;
    for (member, days) in cluster.members.iter_mut().zip([0, 10, 100]) {
        let offset = (days * DAY).to_string();
        member.start_by(&[
            "unshare",
            "--time",
            "--boottime",
            &offset,
            "--monotonic",
            &offset,
        ])?;
    }
    cluster.ready()?;
    let claims = store.claims(0)?;
    let first = &mut cluster.members[0];
    for is_ahead in [true, false] {
        first.stop(true)?;
        first.node.run(|| -> Result {
            let file = "/var/lib/heddle/etcd.json";
            let mut state: Value = serde_json::from_slice(&fs::read(file)?)?;
            let confirmed = state["confirmed"].as_u64().unwrap_or_default();
            state["confirmed"] = match is_ahead {
                true => confirmed + 365 * DAY,
                false => confirmed - 365 * DAY,
            }
            .into();
            Ok(fs::write(file, state.to_string())?)
        })?;
        first.start()?;
        first.wait_ready(2)?;
        ensure!(store.claims(0)? == claims);
    }
    first.add_pod("new").map(drop)
}
