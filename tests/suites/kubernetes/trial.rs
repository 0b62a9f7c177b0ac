//! The chart is installed beside a working network with default values, and uninstalled again.
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use lab::Result;
use lab::inspect::sh;
use lab::kubernetes::{Kubectl, flannel};
use lab::probe::ping_within;
use serde_json::json;

use crate::calico;
use crate::packet_loss::expect_no_loss;
use crate::shared_cluster::{NODES, Pod, Setup, SharedCluster, TIMEOUT, conf, daemon_set};
use crate::upgrade::network_conditions;

/// Several times as long as a problem needs to reach the Node's condition.
const DURATION: Duration = Duration::from_secs(60);
const FLANNEL_FILE: &str = "10-flannel.conflist";

pub fn leaves_calico_working() -> Result {
    let cluster = calico::start_cluster()?;
    calico::start(&cluster)?;
    install(&cluster, calico::FILE)
        .and_then(|()| uninstall(&cluster))
        .with_context(|| cluster.diagnostics())
}

pub fn leaves_flannel_working() -> Result {
    let mut cluster = SharedCluster::without_heddle(Setup::Default)?;
    cluster
        .kubectl()
        .apply(flannel::prepare(&cluster.kubernetes)?)?;
    install(&cluster, FLANNEL_FILE)
        .and_then(|()| reboot_beside_flannel(&mut cluster))
        .and_then(|()| uninstall(&cluster))
        .with_context(|| cluster.diagnostics())
}

fn install(cluster: &SharedCluster, file: &str) -> Result {
    let kubectl = cluster.kubectl();
    cluster.wait_until_ready()?;
    kubectl.apply(daemon_set("web", json!({})).to_string())?;
    let old = cluster.web_pods()?;
    expect_connected(&old, &old)?;
    let conditions = network_conditions(cluster)?;
    expect_no_loss(&old[0], &[&old[1], &old[2]], || {
        kubectl
            .helm()
            .args(["install", "heddle"])
            .arg(conf("../helm/heddle"))
            .ok()?;
        expect_daemons_to_name(&kubectl, file)?;
        expect_lasting_service(cluster, &old)?;
        assert_eq!(network_conditions(cluster)?, conditions);
        Ok(())
    })
}

/// n3 reboots while the pods of n1 and n2 talk. Its daemon may start before flannel does.
fn reboot_beside_flannel(cluster: &mut SharedCluster) -> Result {
    let mut others = cluster.web_pods()?;
    others.retain(|pod| pod.node != "n3");
    expect_no_loss(&others[0], &[&others[1]], || {
        let worker = cluster.kubernetes.worker_mut("n3");
        worker.power_off();
        worker.boot()?;
        expect_daemons_to_name(&cluster.kubectl(), FLANNEL_FILE)?;
        expect_lasting_service(cluster, &cluster.web_pods()?)
    })?;
    for worker in &cluster.kubernetes.workers {
        let devices = sh(worker.node().space(), "ip -brief link show type vxlan")?;
        ensure!(!devices.contains("heddle"), "{devices}");
    }
    Ok(())
}

fn uninstall(cluster: &SharedCluster) -> Result {
    let old = cluster.web_pods()?;
    let conditions = network_conditions(cluster)?;
    expect_no_loss(&old[0], &[&old[1], &old[2]], || {
        cluster
            .kubectl()
            .helm()
            .args(["uninstall", "heddle", "--wait"])
            .deadline(TIMEOUT)
            .ok()?;
        assert_eq!(network_conditions(cluster)?, conditions);
        expect_new_pods(cluster, &old)
    })
}

/// New pods work for [`DURATION`], and no daemon has written its Node's condition since its start.
fn expect_lasting_service(cluster: &SharedCluster, old: &[Pod]) -> Result {
    let start = Instant::now();
    while start.elapsed() < DURATION {
        expect_new_pods(cluster, old)?;
    }
    let kubectl = cluster.kubectl();
    for (node, ..) in NODES {
        let daemon = daemon_on(&kubectl, node)?;
        let log = kubectl.run(&format!("-n heddle logs {daemon}"))?;
        ensure!(!log.contains("NetworkUnavailable"), "{log}");
    }
    Ok(())
}

/// The daemon's pod on a node, as `pod/NAME`.
pub fn daemon_on(kubectl: &Kubectl, node: &str) -> Result<String> {
    let list = format!("-n heddle get pods -o name --field-selector spec.nodeName={node}");
    Ok(kubectl.run(&list)?.trim().to_owned())
}

fn expect_daemons_to_name(kubectl: &Kubectl, file: &str) -> Result {
    Kubectl::retry(TIMEOUT, file, || {
        let daemons = kubectl.run("-n heddle get pods -o name")?;
        ensure!(daemons.lines().count() == NODES.len(), "{daemons}");
        for daemon in daemons.lines() {
            let status = kubectl.output(&format!("-n heddle exec {daemon} -- /heddle status"))?;
            ensure!(status.stdout.contains(file), "{status:?}");
        }
        Ok(())
    })
}

/// A pod is scheduled to each node, which a taint would prevent, and reaches the `old` ones.
pub fn expect_new_pods(cluster: &SharedCluster, old: &[Pod]) -> Result {
    cluster.with_objects(&[daemon_set("new", json!({}))], || {
        expect_connected(&cluster.pods("app=new", NODES.len())?, old)
    })?;
    cluster.pods("app=new", 0).map(drop)
}

fn expect_connected(from: &[Pod], to: &[Pod]) -> Result {
    for pod in from {
        for ip in to.iter().flat_map(|pod| pod.ips) {
            ping_within(&pod.space, ip, TIMEOUT)
                .with_context(|| format!("{} to {ip}", pod.name))?;
        }
    }
    Ok(())
}
