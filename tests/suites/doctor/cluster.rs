//! `heddle cluster status`, `check` and `report`, which use the reports of all nodes.
use std::fs;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, NODES};
use lab::wait::TIMEOUT;
use lab::{Result, wait};
use serde_json::{Value, json};

use super::doctor;
use crate::overlay::observability::unpack;

/// From n1 to n3 by both address families, from n2 to n3 by IPv6, and all packets of a node whose
/// daemon is stopped.
pub fn lost_packets_are_reported_with_direction_and_family() -> Result {
    let mut cluster = Cluster::fixed("")?;
    let [n1, _, n3] = &cluster.members[..] else {
        anyhow::bail!("the cluster has three nodes")
    };
    expect_success(n1)?;
    let faults = [
        (
            "ip saddr 192.0.1.11 udp dport 8472",
            "n1",
            &["ipv4", "ipv6"][..],
        ),
        ("ip6 saddr fd32:0:0:2::", "n2", &["ipv6"][..]),
    ];
    for (packets, from, families) in faults {
        let chain = "chain in { type filter hook prerouting priority -500;";
        sh(
            n3.node.space(),
            &format!("nft 'table inet block {{ {chain} {packets} drop; }}; }}'"),
        )?;
        let expected = json!([{ "from": [from], "to": ["n3"], "families": families }]);
        expect_problems(n1, &expected)?;
        sh(n3.node.space(), "nft delete table inet block")?;
        expect_success(n1)?;
    }
    cluster.members[2].stop(true)?;
    let expected = json!([{ "from": [], "to": ["n3"], "families": [] }]);
    expect_problems(&cluster.members[0], &expected)
}

/// n3 claims that no packet of n1 arrives, although it replies to them, names an unknown node, and
/// sends control characters and a secret.
pub fn contradictory_and_hostile_reports_are_limited() -> Result {
    let secret = "a secret in the configuration";
    let mut cluster = Cluster::new(&format!("membership = \"static\"\nkeys = [\"{secret}\"]"))?;
    cluster.write_nodes(&NODES)?;
    cluster.start()?;
    cluster.ready()?;
    cluster.members[2].stop(true)?;
    let lost = json!({ "all": ["n1", "n1", "unknown", "\u{1b}[2J"], "large": [] });
    let report = json!({
        "version": "\u{202e}1",
        "ready": true,
        "peers": 2,
        "established": 2,
        "unreachable": [],
        "problem": format!("\u{9b}2J{secret}"),
        "losses": { "ipv4": lost, "ipv6": lost, "untested": 0, "left_out": 0, "later": [1] },
    });
    let _daemon = cluster.members[2].node.run(|| impersonate(&report))?;

    let n1 = &cluster.members[0];
    // n3 sends no packets of its own, but claims to receive replies.
    let problem = |from, to| json!({ "from": [from], "to": [to], "families": ["ipv4", "ipv6"] });
    let expected = json!([
        problem("n3", "n1"),
        problem("n3", "n2"),
        problem("n1", "n3")
    ]);
    expect_problems(n1, &expected)?;
    let output = n1.heddle("cluster check").output()?;
    let is_expected = |line: &str| line.starts_with("BAD n") || line.starts_with("    -> on n");
    ensure!(
        output.stdout.contains("contradict each other") && output.stdout.lines().all(is_expected),
        "{output:?}"
    );

    let path = n1.heddle("cluster report /run").ok()?;
    let files = unpack(&n1.node.run(|| fs::read(path.trim()))?)?;
    let file = |name: &str| files.get(name).with_context(|| format!("no {name}"));
    let nodes = file("cluster.json")?;
    ensure!(
        !nodes.contains(|c: char| c != '\n' && (c.is_control() || c == '\u{202e}')),
        "{nodes:?}"
    );
    let nodes: Value = serde_json::from_str(nodes)?;
    let names = [0, 1, 2].map(|index: usize| &nodes[index]["name"]);
    ensure!(
        names == ["n1", "n2", "n3"] && nodes[2]["summary"]["problem"] == "\u{9b}2J(redacted)",
        "{nodes:#}"
    );
    ensure!(file("cluster-check.json")?.contains("contradict each other"));
    ensure!(file("nftables.txt")?.contains("table inet heddle"));
    Ok(())
}

pub fn node_that_is_too_old_is_reported_with_the_way_out() -> Result {
    let mut cluster = Cluster::fixed("")?;
    cluster.members[2].stop(true)?;
    let none = json!({ "all": [], "large": [] });
    let report = json!({
        "version": "0.0.9",
        "ready": true,
        "peers": 2,
        "established": 2,
        "unreachable": [],
        "losses": { "ipv4": none, "ipv6": none, "untested": 0, "left_out": 0 },
    });
    let _daemon = cluster.members[2].node.run(|| impersonate(&report))?;
    // Stop n2, to check that the outdated n3 is reported even while another peer does not answer.
    cluster.members[1].stop(true)?;

    let n1 = &cluster.members[0];
    let is_reported =
        |text: &str| text.contains("too old: 0.0.9 on n3;") && text.contains("-> upgrade to ");
    for command in ["doctor", "cluster status"] {
        wait::until(TIMEOUT, command, || {
            let output = n1.heddle(command).output()?;
            ensure!(is_reported(&output.stdout), "{output:?}");
            Ok(())
        })?;
    }
    let (_, findings) = doctor(n1, "")?;
    let is_note = |finding: &Value| finding["check"] == "versions" && finding["verdict"] == "note";
    ensure!(findings.iter().any(is_note), "{findings:#?}");
    Ok(())
}

pub fn printed_command_removes_a_difference() -> Result {
    let cluster = Cluster::fixed("")?;
    let [n1, _, n3] = &cluster.members[..] else {
        anyhow::bail!("the cluster has three nodes")
    };
    let wait_for = |what: &str, is_expected: fn(&str) -> bool| {
        wait::until(TIMEOUT, what, || {
            let output = n1.heddle("cluster status").ok()?;
            ensure!(is_expected(&output), "{output}");
            Ok(output)
        })
    };
    n3.heddle("config set multicast true flow_history true")
        .ok()?;
    let output = wait_for("a difference", |output| {
        output.contains("\"multicast\" differs: false on n1, n2; true on n3\n  -> on n3, run:")
    })?;
    let command = output.split_once(" heddle ").context("no command")?.1;
    n3.heddle(command.trim()).ok()?;
    wait_for("only the table", |output| output.lines().count() == 4).map(drop)
}

fn expect_success(member: &Member) -> Result {
    wait::until(TIMEOUT, "no lost packets", || {
        let output = member.heddle("cluster check").output()?;
        let line = "ok  packets arrive on all 12 paths between 3 nodes\n";
        ensure!(
            output.status.success() && output.stdout == line,
            "{output:?}"
        );
        Ok(())
    })
}

/// Waits until `heddle cluster check` reports these problems, without their texts, and fails.
fn expect_problems(member: &Member, expected: &Value) -> Result {
    wait::until(TIMEOUT, "lost packets", || {
        let output = member.heddle("cluster check --json").output()?;
        let mut result: Value = serde_json::from_str(&output.stdout)?;
        let problems = result["problems"].as_array_mut();
        for problem in problems.into_iter().flatten() {
            let problem = problem.as_object_mut().context("no object")?;
            for text in ["cause", "remedy"] {
                ensure!(problem.remove(text).is_some_and(|text| text.is_string()));
            }
        }
        ensure!(
            !output.status.success() && result["problems"] == *expected,
            "{output:?}"
        );
        Ok(())
    })
}

/// Responds to probes and to queries for a summary on the port of the daemon, until the result is
/// dropped.
fn impersonate(report: &Value) -> Result<Arc<()>> {
    let socket = UdpSocket::bind("0.0.0.0:7947")?;
    socket.set_read_timeout(Some(Duration::from_millis(100)))?;
    let owner = Arc::new(());
    let is_used = Arc::downgrade(&owner);
    let report = report.to_string();
    std::thread::spawn(move || {
        let mut bytes = [0; 2000];
        while is_used.strong_count() > 0 {
            let Ok((length, from)) = socket.recv_from(&mut bytes) else {
                continue;
            };
            let response = match &bytes[..4] {
                b"hdl?" => [b"hdl!", &bytes[4..length]].concat(),
                b"hdl%" => [b"hdl&", &bytes[4..12], report.as_bytes()].concat(),
                _ => continue,
            };
            // The node repeats what is lost.
            socket.send_to(&response, from).ok();
        }
    });
    Ok(owner)
}
