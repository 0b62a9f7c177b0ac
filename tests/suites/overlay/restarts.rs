//! Restarts of the daemon lose no packet and change nothing in the kernel. `heddle cleanup` removes
//! everything.
use std::fs;
use std::time::Duration;

use anyhow::ensure;
use lab::inspect::{monitor, sh, wait_for_final_addresses};
use lab::overlay::{Cluster, NODES, gossip_config};
use lab::probe::{LossMeter, UdpEcho, ping};
use lab::wait::TIMEOUT;
use lab::{Result, Snapshot, soak, wait};
use nix::sys::signal::Signal;

use crate::overlay::gossip::ALL_NODES;

const CONFIG: &str = "/etc/heddle/heddle.toml";

/// The daemons are killed one after the other, and the nodes change while one is down.
pub fn killed_daemons_lose_no_packet() -> Result {
    let mut cluster = Cluster::fixed("")?;
    let pods = cluster.pods()?;
    let echo = |family: usize| {
        let address = pods[2].addresses[family];
        UdpEcho::start(pods[2].pod.space(), (address, 7).into())
    };
    let echoes = [echo(0)?, echo(1)?];
    // Six rounds kill each node with both changes.
    let (kills, millis) = if soak::is_on() { (20, 1) } else { (6, 3) };
    let interval = Duration::from_millis(millis);
    let mut meters = Vec::new();
    for echo in &echoes {
        for pod in &pods[..2] {
            // A new IPv6 address is reachable only after the kernel has joined its solicited-node
            // multicast group.
            ping(pod.pod.space(), echo.address().ip())?;
            meters.push(LossMeter::start_at(
                interval,
                pod.pod.space(),
                echo.address(),
            )?);
        }
    }
    let with_n9 = [&NODES[..], &[("n9", &["192.0.1.99"][..], 9)]].concat();
    for round in 0..kills {
        let member = &mut cluster.members[round % 3];
        member.stop(true)?;
        cluster.write_nodes(if round % 2 == 0 { &with_n9 } else { &NODES })?;
        let member = &mut cluster.members[round % 3];
        member.start()?;
        member.wait_for("the restarted daemon", |status| status["ready"] == true)?;
    }
    meters.into_iter().try_for_each(expect_no_loss)
}

/// The same with gossip, where the daemon does not know its peers right after the start. The peers
/// change nothing either.
pub fn killed_daemons_with_gossip_lose_no_packet() -> Result {
    let mut cluster = Cluster::new(&gossip_config(&ALL_NODES, ""))?;
    cluster.start()?;
    cluster.ready()?;
    let pods = cluster.pods()?;
    let echo = UdpEcho::start(pods[2].pod.space(), (pods[2].addresses[0], 7).into())?;
    let meter = |from: usize| LossMeter::start(pods[from].pod.space(), echo.address());
    let meters = [meter(0)?, meter(1)?];
    for index in 0..NODES.len() {
        let peer = (index + 1) % NODES.len();
        let before = cluster.members[peer].status()?["writes"].clone();
        let member = &mut cluster.members[index];
        member.stop(true)?;
        member.start()?;
        let status = member.wait_ready(2)?;
        ensure!(status["writes"] == 0, "{status:#}\n{}", member.log());
        let peer = &cluster.members[peer];
        let status = peer.status()?;
        ensure!(status["writes"] == before, "{status:#}\n{}", peer.log());
    }
    meters.into_iter().try_for_each(expect_no_loss)
}

/// Changed records of peers are written after ten seconds, or at exit. The daemon that returns
/// alone keeps its routes, and is ready.
pub fn young_cluster_keeps_its_routes_over_a_restart() -> Result {
    let mut cluster = Cluster::new(&gossip_config(&ALL_NODES, ""))?;
    cluster.start()?;
    cluster.ready()?;
    let cidrs = |status: &serde_json::Value| {
        ["n2", "n3"].map(|name| status["peers"][name]["pod_cidrs"].clone())
    };
    let before = cidrs(&cluster.members[0].status()?);
    for member in cluster.members.iter_mut().rev() {
        member.stop(false)?;
    }
    let member = &mut cluster.members[0];
    member.start()?;
    member
        .wait_for("the stored peers", |status| {
            status["ready"] == true && cidrs(status) == before
        })
        .map(drop)
}

/// SIGHUP applies a usable configuration without losing a packet. `config check` and the log tell
/// why another one is rejected.
pub fn changed_configuration_is_reloaded() -> Result {
    let cluster = Cluster::fixed("")?;
    let pods = cluster.pods()?;
    let echo = UdpEcho::start(pods[2].pod.space(), (pods[2].addresses[0], 7).into())?;
    let meter = LossMeter::start(pods[0].pod.space(), echo.address())?;
    let member = &cluster.members[0];
    let pid = member.pid()?;
    let config = member.node.run(|| fs::read_to_string(CONFIG))?;
    for (line, message) in [
        ("vnii = 2", "unknown key \"vnii\": did you mean \"vni\"?"),
        ("bridge = \"br9\"", "to \"br9\" would cut containers off"),
        ("vni = 2", "from 1 to 2 would cut containers off"),
        (
            "run_dir = \"/run/other\"",
            "other\" would cut containers off",
        ),
        ("", "the configuration has not changed"),
        (
            "masquerade_exclude = [\"198.51.100.0/24\"]",
            "reloading the configuration",
        ),
    ] {
        member
            .node
            .run(|| fs::write(CONFIG, format!("{config}{line}\n")))?;
        let check = member.heddle("config check").output()?;
        let is_refused = message.contains("would cut") || message.contains("unknown key");
        ensure!(check.status.success() != is_refused, "{line}: {check:?}");
        member.running()?.signal(Signal::SIGHUP)?;
        wait::until(TIMEOUT, message, || {
            ensure!(member.log().contains(message), "{}", member.log());
            Ok(())
        })?;
    }
    wait::until(TIMEOUT, "the excluded network", || {
        let rules = sh(member.node.space(), "nft list table inet heddle")?;
        ensure!(rules.contains("198.51.100.0/24"), "{rules}");
        Ok(())
    })?;
    member.wait_ready(2)?;
    ensure!(member.pid()? == pid, "the process id changed");
    expect_no_loss(meter)
}

/// Also of the datagrams that follow the last change.
fn expect_no_loss(meter: LossMeter) -> Result {
    meter.wait_for_datagrams(200)?;
    let loss = meter.stop()?;
    ensure!(
        loss.lost.is_empty(),
        "{} of {} packets lost, the first is number {}; longest gap {:?}",
        loss.lost.len(),
        loss.sent,
        loss.lost[0],
        loss.longest_gap
    );
    Ok(())
}

/// Neither the stop nor the start changes the kernel state or the conflist, as `ip monitor` and
/// `nft monitor` confirm.
pub fn restart_without_changes_writes_nothing() -> Result {
    let mut cluster = Cluster::fixed("")?;
    cluster.pods()?;
    for member in &mut cluster.members {
        member.wait_for("the table of open pairs", |status| {
            let fast_path = &status["fast_path"];
            fast_path["open_pairs"] == true || fast_path["problem"].is_string()
        })?;
        // The end of duplicate address detection is an event too.
        wait_for_final_addresses(member.node.space())?;
        let before = Snapshot::of(member.node.space())?.without(&["/run/heddle"]);
        let conflist_stat = "stat -c '%Y %i' /etc/cni/net.d/10-heddle.conflist";
        let conflist_before = sh(member.node.space(), conflist_stat)?;
        member.stop(false)?;
        Snapshot::of(member.node.space())?
            .without(&["/run/heddle"])
            .same_as(&before)?;
        let events = monitor(
            member.node.space(),
            "ip monitor link address route neigh nexthop",
        )?;
        let nft_events = monitor(member.node.space(), "nft monitor")?;
        member.start()?;
        let status = member.wait_ready(2)?;
        ensure!(status["writes"] == 0, "{status:#}\n{}", member.log());
        // Neighbour discovery, also for the daemon's probes, causes events in these states. The
        // daemon's own neighbours are PERMANENT.
        let discovery = ["REACHABLE", "STALE", "DELAY", "PROBE"];
        let events = events.log()?;
        let changes: Vec<&str> = events
            .lines()
            .filter(|line| line.contains("heddle") || line.contains("176"))
            .filter(|line| !discovery.iter().any(|state| line.contains(state)))
            // Each daemon records its own programs on the bridge.
            .filter(|line| !line.contains("altname heddle-gate-"))
            .collect();
        ensure!(changes.is_empty(), "the kernel reported {changes:#?}");
        let nft_events = nft_events.log()?;
        ensure!(nft_events.is_empty(), "nft monitor reported {nft_events}");
        ensure!(
            sh(member.node.space(), conflist_stat)? == conflist_before,
            "the conflist was rewritten"
        );
    }
    Ok(())
}

/// `heddle cleanup` refuses to run while there are pods. Afterwards the node has its initial state.
pub fn cleanup_restores_the_node() -> Result {
    let mut cluster = Cluster::new("membership = \"static\"")?;
    cluster.write_nodes(&NODES)?;
    // Files of earlier pods, which belong to the runtime.
    let ignored = ["/var/lib/cni/", "/run/netns/"];
    let before = Snapshot::of(cluster.members[0].node.space())?.without(&ignored);
    cluster.start()?;
    cluster.ready()?;
    let member = &mut cluster.members[0];
    let pod = member.add_pod("pod")?;
    member.stop(false)?;
    let refused = member.heddle("cleanup").output()?;
    ensure!(
        !refused.status.success() && refused.stderr.contains("cbr0: it still has containers"),
        "{refused:?}"
    );
    member.start()?;
    member.wait_ready(2)?;
    member.delete_pod(&pod.pod)?;
    member.stop(false)?;
    let output = member.heddle("cleanup").ok()?;
    for removed in [
        "vxlan.heddle",
        "10-heddle.conflist",
        "cbr0",
        "/forwarding = 0",
    ] {
        ensure!(output.contains(removed), "no {removed} in {output}");
    }
    Snapshot::of(member.node.space())?
        .without(&ignored)
        .same_as(&before)?;
    let output = member.heddle("cleanup").ok()?;
    ensure!(output.contains("nothing to remove"), "{output}");
    Ok(())
}
