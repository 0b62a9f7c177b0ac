//! The fast path on a node that ran before: with the previous release, or without the fast path.
use anyhow::ensure;
use lab::Result;
use lab::inspect::sh;
use lab::overlay::Cluster;
use lab::probe::{Capture, UdpEcho};
use lab::releases::PREVIOUS;

use super::pair;
use crate::compatibility::programs::Programs;
use crate::encryption::{EXPOSED, REQUIRED, expect_encrypted};
use crate::fast_path::traffic::{Flow, RoundTrips, wait_for_links};

/// n1 is upgraded, and returns with the filters that the new daemon has left on its links.
pub fn upgrade_and_rollback_work_beside_the_previous_release() -> Result {
    let old = Programs::of_release(PREVIOUS)?;
    let mut cluster = pair(REQUIRED)?;
    for member in &cluster.members {
        old.install(member)?;
    }
    cluster.start()?;
    cluster.ready()?;
    let capture = Capture::start(cluster.fabric.space(), Some("n1"))?;
    cluster.members[0].stop(false)?;
    start_with(&mut cluster, &Programs::current()?)?;
    let pods = cluster.pods()?;
    wait_for_links(&cluster.members[0], 1)?;
    let mut connections = Vec::new();
    for address in &pods[1].addresses {
        let echo = UdpEcho::start(pods[1].pod.space(), (*address, 0).into())?;
        let flow = Flow::new(&pods[0].pod, echo.address())?;
        flow.wait_until_fast(&cluster.members[0].node)?;
        connections.push((flow, echo));
    }

    cluster.members[0].stop(true)?;
    start_with(&mut cluster, &old)?;
    for (flow, _) in &connections {
        flow.wait_until_fast(&cluster.members[0].node)?;
    }
    expect_encrypted(capture, "upgrade and return")
}

/// An administrator polices incoming traffic on wg.heddle, with a script that runs at each boot.
pub fn enabled_fast_path_leaves_room_for_an_ingress_qdisc() -> Result {
    const SCRIPT: &str = "tc qdisc add dev wg.heddle ingress";
    let mut cluster = pair(&format!("{EXPOSED}\nfast_path = false"))?;
    cluster.start()?;
    cluster.ready()?;
    sh(cluster.members[0].node.space(), SCRIPT)?;
    cluster.members[0].stop(false)?;
    sh(
        cluster.members[0].node.space(),
        "sed -i /^fast_path/d /etc/heddle/heddle.toml",
    )?;
    start_with(&mut cluster, &Programs::current()?)?;
    let member = &mut cluster.members[0];
    member.wait_for("the reason for the slow path", |status| {
        let obstacles = status["fast_path"]["link_obstacles"].to_string();
        obstacles.contains("wg.heddle has an ingress qdisc")
    })?;
    let filters = sh(member.node.space(), "tc filter show dev wg.heddle ingress")?;
    ensure!(filters.trim().is_empty(), "{filters}");
    // Adding a qdisc to a VXLAN device that is in use would drop packets.
    let qdiscs = sh(member.node.space(), "tc qdisc show")?;
    ensure!(!qdiscs.contains("clsact"), "{qdiscs}");

    reboot(&mut cluster)?;
    sh(cluster.members[0].node.space(), SCRIPT)?;
    Ok(())
}

/// Restarts n1's daemon without its WireGuard device.
fn reboot(cluster: &mut Cluster) -> Result {
    let member = &mut cluster.members[0];
    member.stop(false)?;
    sh(member.node.space(), "ip link delete wg.heddle")?;
    member.start()?;
    cluster.ready()
}

/// Starts n1 with these programs.
fn start_with(cluster: &mut Cluster, programs: &Programs) -> Result {
    programs.install(&cluster.members[0])?;
    cluster.members[0].start()?;
    cluster.ready()
}
