//! containerd's example network appears on one node of a cluster that runs only Heddle.
use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::kubernetes::Kubectl;
use lab::{Need, Result};
use serde_json::{Value, json};

use crate::shared_cluster::{Setup, SharedCluster, TIMEOUT, pod_spec, single_pod};
use crate::trial::{daemon_on, expect_new_pods};

pub const NEEDS: [Need; 3] = [
    Need::Reference("bridge"),
    Need::Reference("host-local"),
    Need::Reference("loopback"),
];
const FILE: &str = "/etc/cni/net.d/10-containerd-net.conflist";
const NODE: &str = "n2";
const REPLICAS: usize = 6;

pub fn node_gets_no_new_pods_until_the_conflist_is_renamed() -> Result {
    let mut cluster = SharedCluster::without_heddle(Setup::Default)?;
    let worker = cluster.kubernetes.worker(NODE);
    worker.install_reference_plugins(&["bridge", "host-local", "loopback"])?;
    cluster
        .install_heddle()
        .and_then(|()| add_and_rename_file(&cluster))
        .with_context(|| cluster.diagnostics())
}

fn add_and_rename_file(cluster: &SharedCluster) -> Result {
    let kubectl = cluster.kubectl();
    let node = cluster.kubernetes.worker(NODE).node().space();
    let old = cluster.web_pods()?;
    let ranges = ["10.88.0.0/16", "2001:db8:88::/64"].map(|subnet| json!([{"subnet": subnet}]));
    let plugin = json!({
        "type": "bridge", "bridge": "cni0", "isGateway": true,
        "ipam": {"type": "host-local", "ranges": ranges},
    });
    let conflist = json!({"cniVersion": "1.0.0", "name": "containerd-net", "plugins": [plugin]});
    sh(node, &format!("echo '{conflist}' >{FILE}"))?;
    kubectl.wait_for(TIMEOUT, &format!("node {NODE}"), is_tainted)?;

    cluster.with_objects(&[deployment()], || {
        let replicas = cluster.pods("app=replica", REPLICAS)?;
        ensure!(replicas.iter().all(|pod| pod.node != NODE), "{replicas:?}");
        Ok(())
    })?;
    // A pod with a `nodeName` bypasses the scheduler.
    kubectl.apply(single_pod("pinned", NODE, json!({})).to_string())?;
    let address = cluster.pods("app=pinned", 1)?[0].ip.to_string();
    ensure!(address.starts_with("10.88."), "{address}");

    sh(node, &format!("mv {FILE} {FILE}.disabled"))?;
    kubectl.wait_for(TIMEOUT, &format!("node {NODE}"), |node| !is_tainted(node))?;
    expect_new_pods(cluster, &old)?;
    kubectl.script(&remedy_for(&kubectl, &address)?).ok()?;
    cluster.pods("app=pinned", 0)?;
    cluster.expect_healthy_daemons()
}

fn is_tainted(node: &Value) -> bool {
    let taints = node["spec"]["taints"].to_string();
    taints.contains("node.kubernetes.io/network-unavailable")
}

fn deployment() -> Value {
    let labels = json!({"app": "replica"});
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "replica", "namespace": "default"},
        "spec": {
            "replicas": REPLICAS,
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod_spec(json!({}))},
        },
    })
}

/// The command that `doctor`, in the daemon's container, gives for the pod with this address.
fn remedy_for(kubectl: &Kubectl, address: &str) -> Result<String> {
    let daemon = daemon_on(kubectl, NODE)?;
    let doctor = format!("-n heddle exec {daemon} -- /heddle doctor --json");
    let output = kubectl.output(&doctor)?.stdout;
    let findings: Vec<Value> = serde_json::from_str(&output)?;
    let command = findings
        .iter()
        .find(|finding| finding["text"].to_string().contains(address))
        .and_then(|finding| finding["remedy"].as_str()?.split('`').nth(1));
    command.map(str::to_owned).context(output)
}
