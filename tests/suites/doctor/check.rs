//! `heddle check`, which tests connections from temporary pods.
use std::fs;
use std::net::UdpSocket;
use std::thread::JoinHandle;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member};
use lab::probe::TcpEcho;
use lab::{Result, Snapshot, Space};
use serde_json::Value;

/// All connections are tested and nothing remains of the pods, also after a check that was killed.
pub fn all_connections_are_tested_and_nothing_remains() -> Result {
    let cluster = Cluster::fixed("")?;
    let member = &cluster.members[0];
    // Their table could appear between the snapshots.
    member.close_open_pairs()?;
    // The first pod creates the bridge, which remains.
    let first = member.add_pod("first")?;
    let before = snapshot(member)?;
    successful_check(&cluster, member)?;
    snapshot(member)?.same_as(&before)?;
    failed_check(member)?;

    let _remaining = member.node.pod("heddle-check-1")?;
    let output = member.heddle("check").ok()?;
    ensure!(
        output.lines().all(|line| line.starts_with("ok ")),
        "{output}"
    );
    snapshot(member)?.same_as(&before)?;
    member.delete_pod(&first.pod)
}

/// Tests each family between pods, nodes and peers, the name server, and an additional destination.
fn successful_check(cluster: &Cluster, member: &Member) -> Result {
    let _server = TcpEcho::start(cluster.fabric.space(), "192.0.2.1:7".parse()?)?;
    let name_server = start_name_server(cluster.fabric.space())?;
    member.node.run(|| {
        fs::write(
            "/etc/resolv.conf",
            "nameserver 127.0.0.53\nnameserver 192.0.2.1\n",
        )
    })?;
    let (success, results) = check(member, "--to 192.0.2.1:7")?;
    member.node.run(|| fs::remove_file("/etc/resolv.conf"))?;
    ensure!(
        name_server.is_finished(),
        "the name server received no query"
    );
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let connections: Vec<String> = results
        .iter()
        .map(|result| format!("{} {}", text(&result["from"]), text(&result["to"])))
        .collect();
    let expected = [
        "pod pod",
        "node pod",
        "pod pod",
        "node pod",
        "pod node",
        "pod node",
        "pod n2",
        "pod n2",
        "pod n3",
        "pod n3",
        "pod DNS",
        "pod 192.0.2.1:7",
    ];
    ensure!(success && connections == expected, "{results:#?}");
    Ok(())
}

/// With a rule that drops packets in iptables's FORWARD chain, the check reports the failed
/// connections with this cause.
fn failed_check(member: &Member) -> Result {
    let filter =
        "nft 'table ip filter { chain FORWARD { type filter hook forward priority 0; drop; }; }'";
    sh(member.node.space(), filter)?;
    let (success, results) = check(member, "")?;
    let failed: Vec<_> = results
        .iter()
        .filter(|result| result["rtt_us"].is_null())
        .collect();
    // To both peers, and to the other pod on the node, since bridge-nf-call-iptables is 1; and from
    // peers.
    ensure!(!success && failed.len() == 4, "{results:#?}");
    for result in failed {
        let text = |key: &str| result[key].as_str().unwrap_or_default();
        ensure!(
            text("address").starts_with("10.32.")
                && text("reason").contains("rule 1 in FORWARD drops"),
            "{result:#}"
        );
    }
    sh(member.node.space(), "nft delete table ip filter").map(drop)
}

/// Runs `heddle check --json`. Returns whether it succeeded, and the results.
fn check(member: &Member, args: &str) -> Result<(bool, Vec<Value>)> {
    let output = member.heddle(&format!("check --json {args}")).output()?;
    let results = serde_json::from_str(&output.stdout).with_context(|| format!("{output:?}"))?;
    Ok((output.status.success(), results))
}

/// The state of a node without the files that every pod leaves behind: the last allocated address,
/// the directory of network namespaces, and the record of plugin calls.
fn snapshot(member: &Member) -> Result<Snapshot> {
    Ok(Snapshot::of(member.node.space())?.without(&[
        "/var/lib/cni/",
        "/run/netns",
        "/run/heddle/cni-calls",
    ]))
}

/// A name server that responds to one query with an empty answer. The thread ends after it.
fn start_name_server(space: &Space) -> Result<JoinHandle<()>> {
    const RESPONSE_FLAG: u8 = 0x80;
    let socket = space.run(|| UdpSocket::bind("192.0.2.1:53"))?;
    Ok(std::thread::spawn(move || {
        let mut message = [0; 512];
        if let Ok((length, from)) = socket.recv_from(&mut message) {
            message[2] |= RESPONSE_FLAG;
            socket.send_to(&message[..length], from).ok();
        }
    }))
}
