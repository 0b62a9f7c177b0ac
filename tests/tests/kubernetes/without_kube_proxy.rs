//! The cluster after Heddle has replaced kube-proxy.
use anyhow::ensure;
use lab::inspect::sh;
use lab::kubernetes::{API_SERVER_IP, API_SERVICE_IP};
use lab::{Result, wait};
use serde_json::json;

use crate::services::connect;
use crate::shared_cluster::{self, SharedCluster, TIMEOUT};
use crate::takeover::{ECHO_PORT, echo_addresses, echo_service, without_kube_proxy};
use crate::{dns, ingress, services};

pub fn services_work() -> Result {
    without_kube_proxy(services::all_types_work)
}

pub fn names_resolve() -> Result {
    without_kube_proxy(dns::names_resolve_on_every_node)
}

pub fn ingress_works() -> Result {
    without_kube_proxy(ingress::rules_select_the_service)
}

/// Without `api_servers`, the daemons use the endpoints of `default/kubernetes`. After a reboot, n3 knows only the stored ones.
pub fn rebooted_node_needs_no_translation() -> Result {
    without_kube_proxy(|| {
        shared_cluster::with(|cluster| {
            cluster
                .kubernetes
                .workers
                .iter()
                .try_for_each(|worker| expect_direct_connection(cluster, worker.name()))?;
            let n3 = cluster.kubernetes.worker_mut("n3");
            // With this copy, the daemon could translate the ClusterIP itself.
            sh(n3.node().space(), "rm /var/lib/heddle/proxy.json")?;
            n3.power_off();
            n3.boot()?;
            expect_direct_connection(cluster, "n3")?;
            cluster.wait_until_ready()?;
            let pods = cluster.web_pods()?;
            let _servers = pods
                .iter()
                .map(|pod| pod.echo_servers(ECHO_PORT))
                .collect::<Result<Vec<_>>>()?;
            cluster.with_objects(&[echo_service(&json!({"app": "web"}))], || {
                echo_addresses(cluster)?
                    .into_iter()
                    .try_for_each(|to| connect(&pods[2].space, to).map(drop))
            })
        })
    })
}

fn expect_direct_connection(cluster: &SharedCluster, node: &str) -> Result {
    let space = cluster.kubernetes.worker(node).node().space();
    wait::until(
        TIMEOUT,
        &format!("direct connection of the daemon on {node}"),
        || {
            let all = sh(space, "ss -Htnp state established")?;
            let has_peer = |ip: &str| {
                all.lines()
                    .any(|line| line.contains("\"heddle\"") && line.contains(&format!(" {ip}:")))
            };
            ensure!(
                has_peer(API_SERVER_IP) && !has_peer(API_SERVICE_IP),
                "{all}"
            );
            Ok(())
        },
    )
}
