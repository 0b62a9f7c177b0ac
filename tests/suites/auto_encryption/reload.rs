//! The reloads that the operator has not asked for keep the configuration in force.
use std::fs;

use anyhow::ensure;
use lab::inspect::sh;
use lab::kubernetes::{FakeApiServer, FakeObjects, new_node};
use lab::overlay::{Cluster, Member, gossip_config, ping_all};
use lab::{Result, wait};
use nix::sys::signal::Signal;

use super::{edit_config, wait_for_paths};
use crate::encryption::wait_for_log;

const BROKEN_EDIT: &str = "1i typo = 1";
const VALID_EDIT: &str = "1i metrics_port = 9612";

/// n1 and n2 run without WireGuard until n3 arrives, which requires encryption. By then, n1's file
/// is invalid, and n2's has an edit that was not reloaded.
pub fn starting_wireguard_ignores_edits_on_disk() -> Result {
    let mut cluster = Cluster::with(|name, _| {
        let encryption = if name == "n3" { "required" } else { "auto" };
        gossip_config(&["192.0.1.11"], &format!("encryption = \"{encryption}\""))
    })?;
    cluster.members[0].start()?;
    cluster.members[1].start()?;
    let mut pods = Vec::new();
    for (member, edit) in cluster.members.iter().zip([BROKEN_EDIT, VALID_EDIT]) {
        let status = member.wait_ready(1)?;
        ensure!(status["encryption"].is_null(), "{status:#}");
        pods.push(member.add_pod("pod")?);
        edit_config(member, edit)?;
    }

    cluster.members[2].start()?;
    let [n1, n2, n3] = [0, 1, 2].map(|index| &cluster.members[index]);
    wait_for_paths(n3, &[("n1", "wireguard"), ("n2", "wireguard")])?;
    pods.push(n3.add_pod("pod")?);
    wait::until(wait::TIMEOUT, "echo of all pods", || ping_all(&pods))?;
    expect_edits_to_wait_for_sighup(n1, n2)
}

/// The daemons also reload when they have discovered the cluster CIDRs, which needs no WireGuard.
pub fn discovering_ranges_ignores_edits_on_disk() -> Result {
    const KUBECONFIG: &str = "/etc/heddle/kubeconfig";
    let address = ([192, 0, 1, 1], 8000).into();
    let mut cluster = Cluster::new(&format!(
        "membership = 'kubernetes'\nkubeconfig = '{KUBECONFIG}'"
    ))?;
    for (member, edit) in cluster.members.iter_mut().zip([BROKEN_EDIT, VALID_EDIT]) {
        let kubeconfig = FakeApiServer::kubeconfig(address);
        member.node.run(|| fs::write(KUBECONFIG, kubeconfig))?;
        edit_config(member, "/^cluster_cidrs/d")?;
        member.start()?;
        member.wait_for("a response", |_| true)?;
        edit_config(member, edit)?;
    }

    let nodes = [1, 2].map(|number| {
        let addresses = format!("192.0.1.1{number},fd00:1::1{number}");
        new_node(&format!("n{number}"), &addresses, number)
    });
    let objects = FakeObjects::default();
    let _server =
        FakeApiServer::start_with(cluster.fabric.space(), address, nodes.into(), &objects)?;
    let (n1, n2) = (&cluster.members[0], &cluster.members[1]);
    n2.wait_ready(1)?;
    for member in [n1, n2] {
        let log = member.log();
        let start = concat!("heddle ", env!("CARGO_PKG_VERSION"), " started");
        ensure!(log.matches(start).count() > 1, "no reload: {log}");
    }
    expect_edits_to_wait_for_sighup(n1, n2)
}

/// `broken` and `edited` have reloaded themselves after [`BROKEN_EDIT`] and [`VALID_EDIT`].
fn expect_edits_to_wait_for_sighup(broken: &Member, edited: &Member) -> Result {
    let listeners = || sh(edited.node.space(), "ss -Hltn sport = 9612");
    ensure!(listeners()?.is_empty(), "the edit was applied");
    edited.running()?.signal(Signal::SIGHUP)?;
    wait::until(wait::TIMEOUT, "the metrics port", || {
        ensure!(!listeners()?.is_empty(), "{}", edited.log());
        Ok(())
    })?;
    broken.running()?.signal(Signal::SIGHUP)?;
    wait_for_log(broken, "the configuration was not reloaded")
}
