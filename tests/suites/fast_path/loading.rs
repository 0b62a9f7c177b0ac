//! The capabilities that the programs need, and when pods get them.
use anyhow::{Context, ensure};
use lab::overlay::{Cluster, NODES};
use lab::probe::UdpEcho;
use lab::{Result, wait};

use crate::fast_path::traffic::{Flow, RoundTrips, TIMEOUT, start_cluster, wait_for_links};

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

/// The first node has a further plugin, so its pod waits although it is the older one.
pub fn pods_wait_for_the_programs_only_with_further_plugins() -> Result {
    let mut cluster = Cluster::with(|name, _| {
        let plugins = if name == "n1" {
            "{type = \"tuning\"}"
        } else {
            ""
        };
        format!("membership = \"static\"\nchained_plugins = [{plugins}]")
    })?;
    cluster.write_nodes(&NODES)?;
    cluster.start()?;
    cluster.ready()?;
    let (mixed, own) = (&cluster.members[0], &cluster.members[1]);
    let mut count = 0;
    wait::until(TIMEOUT, "a pod that is ahead", || {
        count += 1;
        for member in [mixed, own] {
            member.add_pod(&format!("pod{count}"))?;
        }
        wait_for_links(own, count)?;
        let links = &mixed.status()?["fast_path"]["links"];
        ensure!(
            links.as_u64() < Some(count),
            "{links} pods have the programs"
        );
        Ok(())
    })?;
    wait_for_links(mixed, count)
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
    let output = member.heddle("status --verbose").ok()?;
    ensure!(output.contains("fast path: not available"), "{output}");
    let output = member.heddle("doctor --json").output()?;
    ensure!(output.stdout.contains(problem), "{output:?}");
    Ok(())
}
