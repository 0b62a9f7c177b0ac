//! Cases for a cluster in which Heddle implements Services, instead of kube-proxy.
use anyhow::ensure;
use lab::inspect::sh;
use lab::kubernetes::{API_SERVER_IP, API_SERVICE_IP, Kubectl};
use lab::{Result, find, wait};
use serde_json::json;

use crate::packet_loss::Client;
use crate::services::connect;
use crate::shared_cluster::{SharedCluster, TIMEOUT, single_pod};
use crate::takeover::{ECHO_PORT, echo_addresses, echo_servers, echo_service};
use crate::{conformance, fixture};

/// One test for each of the processes. `make conformance PROXY=none` runs all.
const NETWORK_TESTS: &str = "should check kube-proxy urls|should set TCP CLOSE_WAIT timeout|should be able to create a functioning NodePort service .Conf|\
                             should serve multiport endpoints from pods|should have session affinity work for NodePort";

pub fn network_tests_pass() -> Result {
    fixture::with(|cluster| conformance::expect_passed(cluster, NETWORK_TESTS))
}

/// Also shows that the chart grants the right to create Events. Without kube-proxy's configuration,
/// the check is incomplete.
pub fn service_problem_is_reported_by_an_event_and_the_check() -> Result {
    fixture::with(|cluster| {
        let (kubectl, node) = (cluster.kubectl(), cluster.kubernetes.worker("n1").address());
        let mut service = echo_service(&json!({"app": "web"}));
        service["spec"]["externalIPs"] = json!([node]);
        let proxy = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "kube-proxy", "namespace": "kube-system"},
            "data": {"config.conf": "kind: KubeProxyConfiguration\nmode: nftables"},
        });
        let script = format!(
            "ln -sf {} /run/kubectl-heddle; PATH=/run:$PATH kubectl heddle check-takeover",
            find::heddle()?.display()
        );
        let check = |code: i32, text: &str| {
            let output = kubectl.script(&script).output()?;
            ensure!(
                output.status.code() == Some(code) && output.stdout.contains(text),
                "{output:?}"
            );
            Ok(())
        };
        check(69, "--proxy-config")?;
        cluster.with_objects(&[proxy], || {
            check(0, "no Service needs a change")?;
            cluster.with_objects(&[service], || {
                check(1, &format!("services.externalIPRanges={{{node}/32}}"))?;
                Kubectl::retry(TIMEOUT, "the Event", || {
                    let description = kubectl.run("describe service echo")?;
                    ensure!(description.contains("external_ip_ranges"), "{description}");
                    Ok(())
                })
            })
        })
    })
}

/// The backend moves to another node, with the steps of a Deployment: the old pod terminates when
/// the new one is ready.
pub fn rolling_update_of_backends_loses_nothing() -> Result {
    fixture::with(|cluster| replace_backend(cluster))
}

fn replace_backend(cluster: &SharedCluster) -> Result {
    let [mut old, new] =
        [("old", "n2"), ("new", "n3")].map(|(name, node)| single_pod(name, node, json!({})));
    old["metadata"]["labels"]["echo"] = "true".into();
    // As process 1 of its container, the shell ignores SIGTERM.
    old["spec"]["containers"][0]["command"] =
        json!(["sh", "-c", "until test -e /stop; do sleep 1; done"]);
    cluster.with_objects(&[old, new, echo_service(&json!({"echo": "true"}))], || {
        let kubectl = cluster.kubectl();
        let [old, new] = [
            cluster.pods("app=old", 1)?.remove(0),
            cluster.pods("app=new", 1)?.remove(0),
        ];
        let _servers = [old.echo_servers(ECHO_PORT)?, new.echo_servers(ECHO_PORT)?];
        let client = cluster.web_pods()?.remove(0);
        let path = (&client.space, echo_addresses(cluster)?[0]);
        connect(path.0, path.1)?;
        let clients = [Client::connections(path), Client::queries(path)];

        kubectl.run("label pod new echo=true")?;
        kubectl.run("delete pod old --wait=false --grace-period=600")?;
        let n1 = cluster.kubernetes.worker("n1").node().space();
        Kubectl::retry(TIMEOUT, "end of new connections to the old pod", || {
            let endpoints = sh(n1, "nft list map inet heddle_services endpoints4")?;
            ensure!(
                !endpoints.contains(&format!(": {} ", old.ip)),
                "{endpoints}"
            );
            Ok(())
        })?;
        // The container can end before `kubectl exec` does, which then fails.
        kubectl.output("exec old -- mkdir /stop")?;
        kubectl.wait_for(TIMEOUT, "pods -l app=old", |pods| {
            pods["items"] == json!([])
        })?;
        clients.into_iter().try_for_each(Client::finish)
    })
}

/// Without `api_servers`, the daemons use the endpoints of `default/kubernetes`. After a reboot, n3
/// knows only the stored ones.
pub fn rebooted_node_reaches_the_api_server_without_its_cluster_ip() -> Result {
    fixture::with(|cluster| {
        cluster
            .kubernetes
            .workers
            .iter()
            .try_for_each(|worker| expect_direct_connection(cluster, worker.name()))?;
        let n3 = cluster.kubernetes.worker_mut("n3");
        // With this copy, the daemon could translate the ClusterIP itself.
        sh(n3.node().space(), "rm /var/lib/heddle/services.jsonl")?;
        n3.power_off();
        n3.boot()?;
        expect_direct_connection(cluster, "n3")?;
        cluster.wait_until_ready()?;
        let pods = cluster.web_pods()?;
        let _servers = echo_servers(&pods)?;
        cluster.with_objects(&[echo_service(&json!({"app": "web"}))], || {
            echo_addresses(cluster)?
                .into_iter()
                .try_for_each(|to| connect(&pods[2].space, to).map(drop))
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
