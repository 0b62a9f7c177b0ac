//! `heddle rotate-key` and `key_rotation_days`.
use std::panic::resume_unwind;
use std::thread;
use std::time::Duration;

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, PROGRAM, gossip_config, ping_all};
use lab::probe::{Capture, LossMeter, UdpEcho};
use lab::releases::PREVIOUS;
use lab::{Daemon, Result, wait};

use crate::encryption::faults::{expect_repair, send_to_all};
use crate::encryption::{KEY_FILE, cluster, expect_encrypted, public_key, wait_for_log};
use lab::releases::Programs;

const ROTATED: &str = "the WireGuard key has been replaced";
const INTERVAL: Duration = Duration::from_millis(20);
/// The longest allowed gap in traffic. WireGuard retries a lost handshake after this time, so a
/// shorter gap means that no handshake was lost.
const MAX_GAP: Duration = Duration::from_secs(5);

/// Rotates the key of one node, and then the keys of all nodes at the same time.
pub fn keys_are_replaced_with_a_short_gap() -> Result {
    let cluster = cluster("required")?;
    let pods = cluster.pods()?;
    let echo = UdpEcho::start(pods[0].pod.space(), (pods[0].addresses[0], 0).into())?;
    let mut meter = LossMeter::start_at(INTERVAL, pods[2].pod.space(), echo.address())?;
    let capture = Capture::start(cluster.fabric.space(), None)?;
    rotate(&cluster.members[0])?;
    meter.wait_for_echo()?;
    let gap = meter.stop()?.longest_gap;
    eprintln!("the rotation interrupted the traffic for {gap:?}");
    ensure!(gap < MAX_GAP, "{gap:?}");
    let events = wait::until(wait::TIMEOUT, "the event", || {
        let events = cluster.members[0].heddle("events --json").ok()?;
        ensure!(events.contains("new WireGuard key"), "{events}");
        Ok(events)
    })?;
    ensure!(!events.contains("another program"), "{events}");

    thread::scope(|scope| {
        let members = cluster.members.iter();
        let threads = Vec::from_iter(members.map(|member| scope.spawn(|| rotate(member))));
        let mut results = threads.into_iter().map(|thread| thread.join());
        results.try_for_each(|result| result.unwrap_or_else(|panic| resume_unwind(panic)))
    })?;
    ping_all(&pods)?;
    expect_encrypted(capture, "rotations")
}

pub fn key_stays_unless_all_connected_peers_can_learn_it() -> Result {
    let mut cluster = cluster("required")?;
    let pods = cluster.pods()?;
    let n1 = cluster.members[0].node.space().clone();
    sh(&n1, &format!("mkdir {KEY_FILE}.new"))?;
    expect_refusal(&cluster.members[0], "cannot read or write the key")?;
    sh(&n1, &format!("rmdir {KEY_FILE}.new"))?;

    block_gossip(&cluster.members[1])?;
    expect_refusal(&cluster.members[0], "does not reach the daemon of n2,")?;
    cluster.members[1].stop(false)?;
    expect_refusal(&cluster.members[0], "does not reach the daemon of n2,")?;
    ping_all(&pods)?;

    // An unreachable node does not block the rotation, and learns the new key later.
    cluster.fabric.plugged(&cluster.members[1].node, false)?;
    rotate(&cluster.members[0])?;
    sh(cluster.members[1].node.space(), "nft delete table inet lab")?;
    cluster.fabric.plugged(&cluster.members[1].node, true)?;
    cluster.members[1].start()?;
    cluster.ready()?;
    expect_repair(&pods, "the return of n2")
}

/// Only n2's key is old enough. Its first rotation attempt fails, because n3's daemon is stopped.
pub fn only_old_keys_are_replaced_automatically() -> Result {
    let config = "encryption = \"required\"\nkey_rotation_days = 30";
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], config))?;
    cluster.start()?;
    cluster.ready()?;
    cluster.members[2].stop(false)?;
    for (member, days) in cluster.members.iter_mut().zip([29, 31]) {
        member.stop(false)?;
        let touch = format!("touch -d '{days} days ago' {KEY_FILE}");
        sh(member.node.space(), &touch)?;
        member.start()?;
    }
    wait_for_log(&cluster.members[1], "the WireGuard key was not replaced")?;
    cluster.members[2].start()?;
    wait_for_log(&cluster.members[1], ROTATED)?;
    for (member, days) in cluster.members.iter().zip([29, 0]) {
        let has_age = format!("find {KEY_FILE} -mtime {days} | grep .");
        sh(member.node.space(), &has_age)?;
    }
    cluster.ready()
}

pub fn daemon_is_killed_during_a_rotation() -> Result {
    let mut cluster = cluster("required")?;
    let pods = cluster.pods()?;
    let _traffic = send_to_all(&pods)?;
    let capture = Capture::start(cluster.fabric.space(), None)?;
    let member = &mut cluster.members[0];
    for step in ["publishing the next WireGuard key", "switching to the new"] {
        let _command = Daemon::start(member.node.space(), &[PROGRAM, "rotate-key"])?;
        wait_for_log(member, step)?;
        member.stop(true)?;
        member.start()?;
        member.wait_ready(2)?;
        expect_repair(&pods, step)?;
    }
    expect_encrypted(capture, "interrupted rotations")
}

/// n2 runs the previous release.
pub fn keys_are_replaced_beside_the_previous_release() -> Result {
    let config = gossip_config(&["192.0.1.11"], "encryption = \"required\"");
    let mut cluster = Cluster::new(&config)?;
    Programs::of_release(PREVIOUS)?.install(&cluster.members[1])?;
    cluster.start()?;
    cluster.ready()?;
    let pods = cluster.pods()?;
    for member in &cluster.members[..2] {
        rotate(member)?;
        expect_repair(&pods, "a rotation")?;
    }
    Ok(())
}

/// Runs `heddle rotate-key`, which must print the node's new key.
pub fn rotate(member: &Member) -> Result {
    let before = public_key(member)?;
    let output = member.heddle("rotate-key").ok()?;
    let after = public_key(member)?;
    ensure!(after != before && output.contains(&after), "{output}");
    Ok(())
}

fn expect_refusal(member: &Member, cause: &str) -> Result {
    let stored = || sh(member.node.space(), &format!("cat {KEY_FILE}"));
    let (key, file) = (public_key(member)?, stored()?);
    let output = member.heddle("rotate-key").output()?;
    ensure!(
        !output.status.success() && output.stderr.contains(cause),
        "{output:?}"
    );
    ensure!(stored()? == file, "the stored key has changed");
    member.wait_for("the old key", |status| {
        status["encryption"]["public_key"] == key
    })?;
    Ok(())
}

fn block_gossip(member: &Member) -> Result {
    let script =
        "nft 'add table inet lab; add chain inet lab in { type filter hook input priority 0; }
        add rule inet lab in udp dport 7946 drop'";
    sh(member.node.space(), script).map(drop)
}
