//! Thousands of peers, and the loss of all of their kernel objects.
use std::fmt::Write;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::Member;
use lab::wait::TIMEOUT;
use lab::{Fabric, Result, soak, wait};

/// 2,000 peers, 10,000 in the long version. The daemon restores them after the deletion of all
/// nexthops, which also deletes the routes, and after the deletion of the VXLAN device and the
/// ruleset.
pub fn thousands_of_peers_are_restored() -> Result {
    let count = if soak::is_on() { 10_000 } else { 2_000 };
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let mut member = Member::new(&fabric, "n1", 1, 11, "membership = \"static\"")?;
    member
        .node
        .run(|| fs::write("/etc/heddle/nodes.toml", nodes_file(count)))?;
    let start = Instant::now();
    member.start()?;
    wait_for_all_peers(&member, count)?;
    let initial = start.elapsed();
    // The flush fails if the daemon replaces a nexthop at the same time.
    sh(member.node.space(), "ip nexthop flush protocol 176 || true")?;
    let after_nexthops = wait_for_all_peers(&member, count)?;
    sh(
        member.node.space(),
        "ip link delete vxlan.heddle; nft flush ruleset",
    )?;
    let after_device = wait_for_all_peers(&member, count)?;
    println!(
        "{count} peers: {:.1} s after the start, {:.1} s after the deletion of all nexthops, {:.1} s after that of the device; peak memory {:.1} MB",
        initial.as_secs_f64(),
        after_nexthops.as_secs_f64(),
        after_device.as_secs_f64(),
        member.peak_memory()?,
    );
    // The command gives up after two seconds, which a daemon that is built for debugging can need
    // on a busy machine.
    let peers = wait::until(wait::TIMEOUT, "the status", || member.status())?["peers"]
        .as_object()
        .map_or(0, serde_json::Map::len);
    ensure!(peers == count, "the status has {peers} of {count} peers");
    Ok(())
}

/// The file of a static membership with n1 and `count` peers.
fn nodes_file(count: usize) -> String {
    let own =
        "[[node]]\nname = \"n1\"\nendpoints = [\"192.0.1.11\"]\npod_cidrs = [\"10.32.0.0/30\"]\n";
    let mut text = own.to_owned();
    for number in 1..=count {
        let (cidr, high, low) = (number * 4, number >> 8, number & 255);
        writeln!(
            text,
            "[[node]]\nname = \"p{number}\"\nendpoints = [\"198.18.{high}.{low}\"]\npod_cidrs = [\"10.32.{}.{}/30\"]",
            cidr >> 8,
            cidr & 255
        )
        .unwrap();
    }
    text
}

/// Waits until there is a route and an FDB entry for each peer, and returns how long it took.
fn wait_for_all_peers(member: &Member, count: usize) -> Result<Duration> {
    let start = Instant::now();
    wait::until(TIMEOUT, "routes and FDB entries of all peers", || {
        let lines = |command: &str| -> Result<usize> {
            Ok(sh(member.node.space(), command)?.lines().count())
        };
        let routes = lines("ip route show protocol 176 type unicast")?;
        let fdb = lines("bridge fdb show dev vxlan.heddle")?;
        ensure!(
            routes == count && fdb == count,
            "{routes} routes and {fdb} FDB entries"
        );
        Ok(())
    })?;
    Ok(start.elapsed())
}
