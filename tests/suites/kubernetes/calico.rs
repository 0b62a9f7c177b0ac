//! An imitation of Calico without encapsulation: its file name, routed veth pairs, address blocks
//! that ignore the Nodes' pod CIDRs, BIRD's routes, and the Nodes' condition.
use lab::inspect::sh;
use lab::kubernetes::Cluster;
use lab::{Need, Result};
use serde_json::json;

use crate::shared_cluster::{NODES, Setup, SharedCluster, import_heddle_images};

pub const NEEDS: [Need; 4] = [
    Need::Reference("ptp"),
    Need::Reference("host-local"),
    Need::Reference("loopback"),
    Need::Program("ip"),
];
pub const FILE: &str = "10-calico.conflist";
/// The blocks of each node. All are within the pod CIDRs of one Node.
const BLOCKS: [[&str; 2]; 3] = [
    ["10.244.0.64/26", "fd00:10:244::100/122"],
    ["10.244.0.128/26", "fd00:10:244::200/122"],
    ["10.244.0.192/26", "fd00:10:244::300/122"],
];

/// A cluster without a pod network, whose nodes are in one segment.
pub fn start_cluster() -> Result<SharedCluster> {
    let kubernetes = Cluster::start(&NODES.map(|(name, _, host)| (name, 1, host)))?;
    import_heddle_images(&kubernetes.workers)?;
    for worker in &kubernetes.workers {
        worker.install_reference_plugins(&["ptp", "host-local", "loopback"])?;
    }
    SharedCluster::of(kubernetes, Setup::Default)
}

/// Does what calico-node does at its start, on each node.
pub fn start(cluster: &SharedCluster) -> Result {
    let workers = &cluster.kubernetes.workers;
    for (worker, own_blocks) in workers.iter().zip(BLOCKS) {
        let node = worker.node().space();
        for (owner, blocks) in workers.iter().zip(BLOCKS) {
            for (block, gateway) in blocks.iter().zip(owner.addresses()) {
                let route = if blocks == own_blocks {
                    format!("blackhole {block}")
                } else {
                    format!("{block} via {gateway}")
                };
                sh(node, &format!("ip route replace {route} proto bird"))?;
            }
        }
        let ipam = json!({
            "type": "host-local",
            "ranges": own_blocks.map(|block| json!([{"subnet": block}])),
            "routes": [{"dst": "0.0.0.0/0"}, {"dst": "::/0"}],
        });
        let conflist = json!({"cniVersion": "0.3.1", "name": "k8s-pod-network", "plugins": [{"type": "ptp", "ipam": ipam}]});
        sh(node, &format!("echo '{conflist}' >/etc/cni/net.d/{FILE}"))?;
    }
    set_condition(cluster, "False", "CalicoIsUp")
}

/// calico-node leaves its file and routes, and marks the network as unavailable.
pub fn uninstall(cluster: &SharedCluster) -> Result {
    set_condition(cluster, "True", "CalicoIsDown")
}

fn set_condition(cluster: &SharedCluster, status: &str, reason: &str) -> Result {
    let condition = json!({"type": "NetworkUnavailable", "status": status, "reason": reason});
    let patch = json!({"status": {"conditions": [condition]}});
    for (node, ..) in NODES {
        cluster.kubectl().run(&format!(
            "patch node {node} --subresource=status -p {patch}"
        ))?;
    }
    Ok(())
}
