//! The Helm chart in `conf/helm/heddle`: installation, changed values, rollback and removal.
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use anyhow::{Context, ensure};
use lab::kubernetes::{CLUSTER_CIDRS, Kubectl};
use lab::probe::{exchange, http_request, ping_within};
use lab::{Result, find, inspect, shipped};

use crate::fixture;
use crate::kubectl_plugin::expect_reports_of_all_nodes;
use crate::packet_loss::expect_no_loss;
use crate::refusal::expect_refused;
use crate::shared_cluster::{NEXT_IMAGE, SharedCluster, TIMEOUT};
use crate::uninstall::{delete_manifests, uninstall};
use crate::upgrade::network_conditions;

/// The address of n1 and the default port of the metrics.
const METRICS_ADDRESS: &str = "192.0.1.11:7949";
/// The default address of the status on each node.
const HTTP_ADDRESS: &str = "127.0.0.1:7948";

/// With default values, the daemons find kubeadm's CIDRs and pods use the fast path. Changes of a
/// release lose no packet, and each node has its initial state after the release is removed.
/// Afterwards, Heddle is installed from the manifests again.
pub fn release_is_installed_changed_and_removed() -> Result {
    fixture::consume(|cluster| {
        let released = uninstall(cluster, delete_manifests).and_then(|()| release(cluster));
        let installed = cluster.install_heddle();
        released.and(installed)
    })
}

fn release(cluster: &mut SharedCluster) -> Result {
    let chart = find::workspace().join("conf/helm/heddle").canonicalize()?;
    let chart = chart.to_str().context("the path is not UTF-8")?;
    let mut kubeadm = cluster
        .kubectl()
        .command("-n kube-system create configmap kubeadm-config");
    let networking = format!("networking:\n  podSubnet: {}\n", CLUSTER_CIDRS.join(","));
    kubeadm
        .arg(format!("--from-literal=ClusterConfiguration={networking}"))
        .ok()?;
    // As Kubespray creates them.
    let n2 = cluster.kubernetes.worker("n2").node().space().clone();
    inspect::sh(&n2, "chown nobody /opt/cni/bin /etc/cni/net.d")?;
    cluster.install_by(|kubectl| helm(kubectl, &["install", "heddle", chart]))?;
    let discovered = inspect::sh(&n2, "cat /var/lib/heddle/cluster-cidrs.json")?;
    assert_eq!(
        serde_json::from_str::<Vec<String>>(&discovered)?,
        CLUSTER_CIDRS
    );
    println!(
        "helm install: all nodes were ready after {:.1} s, the first packet passed after {:.1} s",
        cluster.ready_after.as_secs_f64(),
        cluster.connected_after.as_secs_f64()
    );
    expect_no_metrics(cluster).context("the metrics are on by default")?;
    expect_fast_path(cluster)?;
    expect_reports_of_all_nodes(cluster)?;

    let values = format!(
        "image={NEXT_IMAGE},metrics.enabled=true,config.grace_seconds=120,disabledProtections={{admissionPolicy}}"
    );
    let upgrade = [
        "upgrade",
        "heddle",
        chart,
        "--reuse-values",
        "--set",
        &values,
    ];
    change(cluster, &upgrade)?;
    let response = metrics(cluster)?;
    ensure!(response.contains("\nheddle_ready 1\n"), "{response}");
    change(cluster, &["rollback", "heddle", "1"])?;
    expect_no_metrics(cluster).context("the metrics are still on")?;

    let conditions = network_conditions(cluster)?;
    helm(&cluster.kubectl(), &["uninstall", "heddle", "--wait"])?;
    assert_eq!(network_conditions(cluster)?, conditions);
    cluster.install_by(|kubectl| helm(kubectl, &["install", "heddle", chart]))?;

    uninstall(cluster, |kubectl| {
        helm(kubectl, &["uninstall", "heddle", "--wait"])
    })
}

/// Each pod reaches the pod of the next node, directly or through VXLAN, and the fast path of that
/// node carries the packets.
fn expect_fast_path(cluster: &SharedCluster) -> Result {
    let pods = cluster.web_pods()?;
    for (client, server) in pods.iter().zip(pods.iter().cycle().skip(1)) {
        let _echoes = server.echo_servers(7000)?;
        for ip in server.ips {
            ping_within(&client.space, ip, TIMEOUT)?;
            exchange(&client.space, SocketAddr::new(ip, 7000), &[1; 100_000])?;
        }
        let status = || {
            let node = cluster.kubernetes.worker(&server.node).node();
            let response = node.run(|| {
                http_request(
                    TcpStream::connect(HTTP_ADDRESS)?,
                    "GET /status HTTP/1.1\r\nHost: localhost",
                )
            })?;
            let (_, body) = response.split_once("\r\n\r\n").context("no body")?;
            serde_json::from_str(body).context(response.clone())
        };
        shipped::wait_for_fast_path(&client.space, &server.space, server.ip, status)
            .with_context(|| server.node.clone())?;
    }
    Ok(())
}

/// Changes the release, and waits until each daemon has been replaced.
fn change(cluster: &SharedCluster, arguments: &[&str]) -> Result {
    let pods = cluster.web_pods()?;
    expect_no_loss(&pods[0], &[&pods[1], &pods[2]], || {
        let start = Instant::now();
        helm(&cluster.kubectl(), arguments)?;
        cluster.wait_for_rollout()?;
        let seconds = start.elapsed().as_secs_f64();
        println!("helm {}: complete after {seconds:.1} s", arguments[0]);
        Ok(())
    })
}

fn helm(kubectl: &Kubectl, arguments: &[&str]) -> Result {
    kubectl.helm().args(arguments).ok().map(drop)
}

fn expect_no_metrics(cluster: &SharedCluster) -> Result {
    let n2 = cluster.kubernetes.worker("n2").node().space();
    expect_refused(n2, METRICS_ADDRESS.parse()?)
}

/// The response of the daemon on n1 to a request of n2.
fn metrics(cluster: &SharedCluster) -> Result<String> {
    cluster.kubernetes.worker("n2").node().run(|| {
        let stream = TcpStream::connect(METRICS_ADDRESS)?;
        http_request(stream, "GET /metrics HTTP/1.1\r\nHost: n1")
    })
}
