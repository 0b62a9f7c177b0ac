//! The commands of `docs/guides/migrate-from-other-networks.md`, run literally on a cluster with
//! the imitation of [`calico`] and Nodes without pod CIDRs.
use anyhow::{Context, anyhow, ensure};
use lab::inspect::sh;
use lab::kubernetes::Kubectl;
use lab::{Result, find, guide};
use serde_json::json;

use crate::calico;
use crate::shared_cluster::{NODES, SharedCluster, TIMEOUT, daemon_set};
use crate::trial::expect_new_pods;

pub fn migration_guide_works_in_both_directions() -> Result {
    let mut cluster = calico::start_cluster()?;
    follow_guide(&mut cluster).with_context(|| cluster.diagnostics())
}

fn follow_guide(cluster: &mut SharedCluster) -> Result {
    register_without_pod_cidrs(cluster)?;
    expect_nodes_without_cidrs(cluster, NODES.len())?;
    calico::start(cluster)?;
    cluster
        .kubectl()
        .apply(daemon_set("web", json!({})).to_string())?;
    expect_network(cluster, "k8s-pod-network")?;

    let control_plane = &mut cluster.kubernetes.control_plane;
    control_plane.allocates_node_cidrs = true;
    control_plane.restart_with("true")?;
    expect_nodes_without_cidrs(cluster, 0)?;

    let [install, on_nodes, finish] = blocks("Switch to Heddle")?;
    run(cluster, &install)?;
    cluster.kubectl().wait_for(TIMEOUT, "nodes", |nodes| {
        nodes
            .to_string()
            .matches("\"heddle.dev/endpoints\"")
            .count()
            == NODES.len()
    })?;
    calico::uninstall(cluster)?;
    run_and_reboot(cluster, &on_nodes.replace("FILE", calico::FILE))?;
    run(cluster, &finish)?;
    expect_network(cluster, "heddle")?;
    cluster.expect_healthy_daemons()?;

    let [uninstall, on_nodes, finish] = blocks("Go back")?;
    run(cluster, &uninstall)?;
    calico::start(cluster)?;
    run_and_reboot(cluster, &on_nodes)?;
    calico::start(cluster)?;
    run(cluster, &finish)?;
    expect_network(cluster, "k8s-pod-network")
}

/// A Node's pod CIDRs cannot be removed, so the Nodes are created again.
fn register_without_pod_cidrs(cluster: &mut SharedCluster) -> Result {
    let kubernetes = &mut cluster.kubernetes;
    for worker in &mut kubernetes.workers {
        worker.power_off();
    }
    kubernetes.control_plane.allocates_node_cidrs = false;
    kubernetes.control_plane.restart_with("true")?;
    kubernetes.kubectl().run("delete nodes --all")?;
    for worker in &mut kubernetes.workers {
        worker.boot()?;
    }
    Ok(())
}

fn expect_nodes_without_cidrs(cluster: &SharedCluster, count: usize) -> Result {
    let [list] = blocks("Prepare")?;
    Kubectl::retry(TIMEOUT, "the Nodes' pod CIDRs", || {
        let nodes = run(cluster, &list)?;
        ensure!(nodes.matches("<none>").count() == count, "{nodes}");
        Ok(())
    })
}

/// The existing pods have addresses of this CNI network, and new pods reach them.
fn expect_network(cluster: &SharedCluster, network: &str) -> Result {
    cluster.wait_until_ready()?;
    let pods = cluster.web_pods()?;
    for pod in &pods {
        let node = cluster.kubernetes.worker(&pod.node).node();
        sh(
            node.space(),
            &format!("test -e /var/lib/cni/networks/{network}/{}", pod.ip),
        )?;
    }
    expect_new_pods(cluster, &pods)
}

fn blocks<const N: usize>(heading: &str) -> Result<[String; N]> {
    guide::commands("migrate-from-other-networks", heading)?
        .try_into()
        .map_err(|blocks| anyhow!("{heading:?} should have {N} blocks: {blocks:?}"))
}

fn run(cluster: &SharedCluster, block: &str) -> Result<String> {
    let script = format!("cd {}\n{block}", find::workspace().display());
    cluster.kubectl().script(&script).deadline(2 * TIMEOUT).ok()
}

/// Runs a block on each node. The lab performs its last command, `reboot`.
fn run_and_reboot(cluster: &mut SharedCluster, block: &str) -> Result {
    let (script, rest) = block.split_once("reboot").context("no reboot")?;
    ensure!(rest.trim().is_empty(), "commands follow the reboot: {rest}");
    for worker in &mut cluster.kubernetes.workers {
        sh(worker.node().space(), script)?;
        worker.power_off();
        worker.boot()?;
    }
    Ok(())
}
