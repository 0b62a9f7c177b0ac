//! How much the daemons write to the API server, and a node that reboots while there is none.
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use lab::kubernetes::{Kubectl, Worker};
use lab::probe::{TcpEcho, exchange, ping};
use lab::{Processes, Result, inspect, shipped, soak, wait};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::fixture;
use crate::packet_loss::expect_no_loss;
use crate::refusal::expect_refused;
use crate::shared_cluster::{SharedCluster, TIMEOUT, pod_spec};

const IDLE_WINDOW: Duration = Duration::from_secs(10);
/// The time until a change is applied if the daemon follows the API server.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than the grace period of the Nodes and than any back-off of the daemon.
const MIN_OUTAGE: Duration = Duration::from_secs(40);
const LONG_OUTAGE: Duration = Duration::from_secs(120);
/// The manifest of a static pod, which kubelet starts without the API server.
const STATIC_POD: &str = "/etc/kubernetes/manifests/static.json";

/// Every write to a Node is sent to the watches of all other daemons, so there must be none without
/// a change.
pub fn idle_cluster_writes_no_node() -> Result {
    fixture::with(|cluster| {
        cluster.wait_until_ready()?;
        Kubectl::retry(TIMEOUT, "interval without writes", || {
            let before = node_writes(cluster)?;
            std::thread::sleep(IDLE_WINDOW);
            let after = node_writes(cluster)?;
            ensure!(
                before == after,
                "{} writes to Nodes in {IDLE_WINDOW:?}",
                after - before
            );
            Ok(())
        })
    })
}

/// The number of writes to Nodes in the logs of all daemons. The API server's counters also include
/// those of kubelet, which updates the same subresource periodically.
fn node_writes(cluster: &SharedCluster) -> Result<usize> {
    let logs = "-n heddle logs -l app.kubernetes.io/name=heddle --tail=-1";
    let logs = cluster.kubectl().run(logs)?;
    let writes = logs
        .lines()
        .filter(|line| {
            line.contains("the annotations of this Node") || line.contains("this Node's condition")
        })
        .count();
    ensure!(writes > 0, "the daemons have logged no write to a Node");
    Ok(writes)
}

/// The objects of a restored backup have lower versions than those that the daemons have seen, and
/// than their watches continue from. kubelet has to be restarted after that.
pub fn changes_are_followed_after_a_new_certificate_and_a_restored_backup() -> Result {
    fixture::consume(|cluster| {
        let pods = cluster.web_pods()?;
        let mut last_version = 0;
        expect_no_loss(&pods[0], &[&pods[1], &pods[2]], || {
            let control_plane = &mut cluster.kubernetes.control_plane;
            control_plane.restart_with("cp -a /var/lib/etcd /var/lib/backup")?;
            last_version = create_versions(cluster)?;
            let control_plane = &mut cluster.kubernetes.control_plane;
            control_plane
                .restart_with("rm -r /var/lib/etcd && mv /var/lib/backup /var/lib/etcd")?;
            for worker in &mut cluster.kubernetes.workers {
                worker.stop_kubelet()?;
                worker.start_kubelet()?;
            }
            cluster.wait_until_ready()
        })?;
        let policy = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": {"name": "closed", "namespace": "default"},
            "spec": {"podSelector": {"matchLabels": {"app": "web"}}},
        });
        let server = TcpEcho::start(&pods[1].space, SocketAddr::new(pods[1].ip, 7000))?;
        let connect = || exchange(&pods[0].space, server.address(), b"hello");
        cluster.with_objects(&[policy], || {
            wait::until(CHANGE_TIMEOUT, "effect of the policy", || {
                expect_refused(&pods[0].space, server.address())
            })
        })?;
        let version = current_version(cluster)?;
        ensure!(version < last_version, "{version} after {last_version}");
        wait::until(CHANGE_TIMEOUT, "connection without the policy", || {
            connect().map(drop)
        })
    })
}

/// Writes so many objects that the versions of the next minutes are lower after a restored backup.
/// Returns the last version.
fn create_versions(cluster: &SharedCluster) -> Result<u64> {
    let objects = (0..2000).map(|number| {
        let metadata = json!({"name": format!("version-{number}"), "namespace": "default"});
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata})
    });
    let list = json!({"apiVersion": "v1", "kind": "List", "items": objects.collect::<Vec<_>>()});
    let mut create = cluster.kubectl().command("create -f -");
    create.stdin(list.to_string()).deadline(TIMEOUT).ok()?;
    current_version(cluster)
}

/// The version of the last change of any object.
fn current_version(cluster: &SharedCluster) -> Result<u64> {
    let list = cluster
        .kubectl()
        .run("get --raw /api/v1/namespaces?limit=1")?;
    let list: Value = serde_json::from_str(&list)?;
    let version = list["metadata"]["resourceVersion"].as_str();
    Ok(version.context("no version")?.parse()?)
}

/// Without the API server, kubelet cannot start the pods of a DaemonSet after a reboot, only static
/// pods. Clusters that must survive this run the daemon as a system service
/// (`conf/heddle.service`), and so does this test.
pub fn rebooted_node_recovers_without_the_api_server() -> Result {
    fixture::consume(|cluster| {
        let pods = cluster.web_pods()?;
        let static_pod = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "static", "namespace": "default", "labels": {"app": "static"}},
            "spec": pod_spec(json!({})),
        });
        let n3 = cluster.kubernetes.worker("n3");
        n3.node()
            .run(|| fs::write(STATIC_POD, static_pod.to_string()))?;
        cluster.pods("app=static", 1)?;

        expect_no_loss(&pods[0], &[&pods[1]], || {
            let outage = Instant::now();
            cluster.kubernetes.control_plane.kill_api_server();
            let n3 = cluster.kubernetes.worker_mut("n3");
            n3.power_off();
            let reboot = Instant::now();
            n3.boot()?;
            n3.install_heddle()?;
            let mut daemon =
                shipped::start_daemon("/opt/heddle/heddle", &shipped::capabilities(), |words| {
                    n3.processes().daemon(words)
                })?;
            let address = wait::until(TIMEOUT, "pod on the rebooted node", || pod_address(n3))?;
            wait::until(TIMEOUT, "packet to the rebooted node", || {
                ping(&pods[0].space, address)
            })?;
            println!(
                "reboot without API server: first packet to a pod of the node after {:.1} s",
                reboot.elapsed().as_secs_f64()
            );
            let server =
                TcpEcho::start(&n3.container_named("web")?, SocketAddr::new(address, 7000))?;
            let connection = exchange(&pods[1].space, server.address(), b"hello")?;
            ensure!(
                connection.seen.ip() == pods[1].ip,
                "the server sees {} instead of {}",
                connection.seen,
                pods[1].ip
            );
            let duration = if soak::is_on() {
                LONG_OUTAGE
            } else {
                MIN_OUTAGE
            };
            std::thread::sleep(duration.saturating_sub(outage.elapsed()));
            cluster.kubernetes.control_plane.start_api_server()?;
            Processes::signal(&daemon, Signal::SIGTERM)?;
            daemon.wait();
            Ok(())
        })?;
        let n3 = cluster.kubernetes.worker("n3");
        n3.node().run(|| fs::remove_file(STATIC_POD))?;
        cluster.wait_until_ready()?;
        cluster.web_pods().map(drop)
    })
}

/// The address of the node's only pod, as its interface has it.
fn pod_address(node: &Worker) -> Result<IpAddr> {
    let space = node.container_named("web")?;
    let addresses = inspect::addresses(&space, "eth0")?;
    let first = addresses.first().context("eth0 has no address")?;
    Ok(first.split('/').next().unwrap_or_default().parse()?)
}
