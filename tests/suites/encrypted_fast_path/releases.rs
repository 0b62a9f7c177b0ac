//! The fast path on a node that ran the previous release.
use lab::Result;
use lab::overlay::Cluster;
use lab::probe::{Capture, UdpEcho};
use lab::releases::PREVIOUS;

use super::pair;
use crate::encryption::{REQUIRED, expect_encrypted};
use crate::fast_path::traffic::{Flow, RoundTrips, wait_for_links};
use lab::releases::Programs;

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

/// Starts n1 with these programs.
fn start_with(cluster: &mut Cluster, programs: &Programs) -> Result {
    programs.install(&cluster.members[0])?;
    cluster.members[0].start()?;
    cluster.ready()
}
