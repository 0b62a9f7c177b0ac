//! The capabilities that the programs need.
use anyhow::{Context, ensure};
use lab::Result;
use lab::overlay::Cluster;
use lab::probe::UdpEcho;

use crate::fast_path::traffic::{Flow, RoundTrips, start_cluster};

pub fn programs_load_with_the_shipped_capabilities() -> Result {
    let (cluster, pods) = start_cluster()?;
    let member = &cluster.members[0];
    for address in &pods[2].addresses {
        let echo = UdpEcho::start(pods[2].pod.space(), (*address, 0).into())?;
        Flow::new(&pods[0].pod, echo.address())?.wait_until_fast(&member.node)?;
    }
    member
        .wait_for("counted packets", |status| {
            status["fast_path"]["packets"].as_u64() > Some(0)
        })
        .map(drop)
}

/// The daemon works, and one sentence says what is missing.
pub fn missing_capability_disables_the_fast_path() -> Result {
    let mut cluster = Cluster::fixed("")?;
    let member = &mut cluster.members[0];
    member.stop(false)?;
    member.start_with_capabilities(&["NET_ADMIN"])?;
    let status = member.wait_ready(2)?;
    let problem = status["fast_path"]["problem"]
        .as_str()
        .context("no problem")?;
    ensure!(
        problem.contains("Operation not permitted")
            && problem.contains("CAP_BPF")
            && problem.len() < 120,
        "{problem}"
    );
    let output = member.heddle("status").ok()?;
    ensure!(output.contains("fast path: not available"), "{output}");
    let output = member.heddle("doctor --json").output()?;
    ensure!(output.stdout.contains(problem), "{output:?}");
    Ok(())
}
