//! Nodes that are drained, lose their pod network, or leave the cluster and return.
use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::kubernetes::Kubectl;
use lab::probe::ping;
use lab::{Result, inspect, wait};
use serde_json::{Value, json};

use crate::fixture;
use crate::shared_cluster::{
    SharedCluster, TIMEOUT, condition, single_pod, snapshot_without_peers,
};

/// The protocol number of the daemon's routes.
const ROUTE_PROTOCOL: &str = "176";

/// NetworkUnavailable is True while another VXLAN device occupies the port, and False afterwards.
/// CNI STATUS fails meanwhile. kubelet reports that up to 15 s later, so the fault lasts until
/// then: otherwise the Node could become `NotReady` during the next case.
pub fn condition_reports_an_unavailable_network() -> Result {
    fixture::with(|cluster| {
        let expect_condition = |kind: &str, expected: &str| {
            let description = format!("{kind}={expected}");
            Kubectl::retry(TIMEOUT, &description, || {
                let node = cluster.kubectl().get("node n3")?;
                let status = condition(&node, kind);
                ensure!(status == expected, "{}", node["status"]["conditions"]);
                Ok(())
            })
        };
        let node = cluster.kubernetes.worker("n3").node().space();
        expect_condition("NetworkUnavailable", "False")?;
        // containerd calls STATUS since version 2.
        let runtime = cluster
            .kubectl()
            .run("get node n3 -o jsonpath={.status.nodeInfo.containerRuntimeVersion}")?;
        let ready = if runtime.starts_with("containerd://1.") {
            "True"
        } else {
            "False"
        };
        // A running daemon would create its device again before the other one exists.
        sh(
            node,
            r"daemon=$(ss -Hltnp 'sport = :7948' | sed 's/.*pid=\([0-9]*\).*/\1/')
              kill -STOP $daemon
              trap 'kill -CONT $daemon' EXIT
              ip link delete vxlan.heddle
              ip link add foreign up type vxlan id 1 dstport 8472",
        )?;
        let reported = expect_condition("NetworkUnavailable", "True")
            .and_then(|()| expect_condition("Ready", ready));
        sh(node, "ip link delete foreign")?;
        reported?;
        expect_condition("NetworkUnavailable", "False")?;
        cluster.wait_until_ready()
    })
}

/// With NetworkPolicies, no pod starts without the daemon. The scheduler has to know that, but a
/// Node that is not `Ready` would lose its running pods from their Services.
pub fn node_without_a_daemon_stays_ready_but_gets_no_new_pods() -> Result {
    fixture::with(|cluster| {
        let kubectl = cluster.kubectl();
        let pods = cluster.web_pods()?;
        let select = |hostname: Option<&str>| {
            let patch = json!({"spec": {"template": {"spec": {"nodeSelector": {"kubernetes.io/hostname": hostname}}}}});
            kubectl.run(&format!("-n heddle patch daemonset heddle -p {patch}"))
        };
        select(Some("n1"))?;
        let observed = (|| -> Result {
            let node = kubectl.wait_for(TIMEOUT, "node n3", |node| {
                let mut taints = node["spec"]["taints"].as_array().into_iter().flatten();
                taints.any(|taint| taint["key"] == "node.kubernetes.io/network-unavailable")
            })?;
            ensure!(
                condition(&node, "NetworkUnavailable") == "True"
                    && condition(&node, "Ready") == "True",
                "{}",
                node["status"]["conditions"]
            );
            ping(&pods[0].space, pods[2].ip).map(drop)
        })();
        select(None)?;
        cluster.wait_for_rollout()?;
        observed.and(cluster.wait_until_ready())
    })
}

/// The pods of a drained node are deleted, and the state of the other nodes does not change.
pub fn draining_a_node_changes_no_other_node() -> Result {
    fixture::with(|cluster| {
        let kubectl = cluster.kubectl();
        let other_nodes = |cluster: &SharedCluster| -> Result<Vec<_>> {
            let others = ["n1", "n3"].map(|name| cluster.kubernetes.worker(name));
            others
                .iter()
                .map(|worker| snapshot_without_peers(worker))
                .collect()
        };
        cluster.web_pods()?;
        let before = other_nodes(cluster)?;
        let pods = ["one", "two"].map(|name| single_pod(name, "n2", json!({})));
        cluster.with_objects(&pods, || {
            cluster.pods("app=one", 1)?;
            cluster.pods("app=two", 1)?;
            let seconds = TIMEOUT.as_secs();
            let args = format!("drain n2 --ignore-daemonsets --force --timeout={seconds}s");
            kubectl.command(&args).deadline(2 * TIMEOUT).ok()?;
            let remaining = kubectl.list("pods -l app!=web")?;
            ensure!(remaining.is_empty(), "{} pods remain", remaining.len());
            for (now, before) in other_nodes(cluster)?.iter().zip(&before) {
                now.same_as(before)?;
            }
            kubectl.run("uncordon n2").map(drop)
        })
    })
}

/// The Node n3 is deleted, and the machine registers again with another address. It gets another
/// pod CIDR.
pub fn node_can_return_with_another_cidr_and_address() -> Result {
    fixture::consume(|cluster| {
        let kubectl = cluster.kubectl();
        let [cidr1, cidr2, old_cidr3] = ["n1", "n2", "n3"].map(|node| pod_cidr(cluster, node));
        let (cidr1, cidr2, old_cidr3) = (cidr1?, cidr2?, old_cidr3?);
        expect_peers(cluster, "n1", &[&cidr2, &old_cidr3], &["192.0.2.13"])?;
        cluster.kubernetes.worker_mut("n3").power_off();
        kubectl.run("delete node n3")?;
        expect_peers(cluster, "n1", &[&cidr2], &[])?;
        let n3 = cluster.kubernetes.worker_mut("n3");
        n3.set_port(2, 23);
        n3.boot()?;
        let cidr3 = Kubectl::retry(TIMEOUT, "pod CIDR of n3", || pod_cidr(cluster, "n3"))?;
        ensure!(cidr3 != old_cidr3, "n3 has got {cidr3} again");
        replace_pods_outside(cluster, &cidr3)?;
        cluster.wait_until_ready()?;
        expect_peers(cluster, "n1", &[&cidr2, &cidr3], &["192.0.2.23"])?;
        expect_peers(
            cluster,
            "n3",
            &[&cidr1, &cidr2],
            &["192.0.1.11", "192.0.1.12"],
        )?;
        let pods = cluster.web_pods()?;
        wait::until(TIMEOUT, "packet to the new pod of n3", || {
            ping(&pods[0].space, pods[2].ip)
        })
        .map(drop)
    })
}

fn pod_cidr(cluster: &SharedCluster, node: &str) -> Result<String> {
    let node = cluster.kubectl().get(&format!("node {node}"))?;
    let cidr = node["spec"]["podCIDR"].as_str();
    Ok(cidr.context("spec.podCIDR")?.to_owned())
}

/// Waits until the kernel of `node` has routes to exactly these pod CIDRs, and FDB entries to
/// exactly these underlay addresses.
fn expect_peers(cluster: &SharedCluster, node: &str, cidrs: &[&str], underlay: &[&str]) -> Result {
    let set = |items: &[&str]| -> BTreeSet<String> {
        items.iter().map(|item| (*item).to_owned()).collect()
    };
    let expected = (set(cidrs), set(underlay));
    wait::until(TIMEOUT, &format!("expected peers on {node}"), || {
        let found = peers(cluster, node)?;
        ensure!(found == expected, "{found:?} instead of {expected:?}");
        Ok(())
    })
}

/// The destinations of the daemon's routes and FDB entries.
fn peers(cluster: &SharedCluster, node: &str) -> Result<(BTreeSet<String>, BTreeSet<String>)> {
    let space = cluster.kubernetes.worker(node).node().space();
    let routes = inspect::ip(
        space,
        &format!("route show proto {ROUTE_PROTOCOL} type unicast"),
    )?;
    let fdb = space
        .command("bridge")
        .args(["-j", "fdb", "show", "dev", "vxlan.heddle"])
        .ok()?;
    let fdb: Vec<Value> = serde_json::from_str(&fdb).context("bridge -j fdb")?;
    let destinations = |rows: &[Value]| {
        let destinations = rows.iter().filter_map(|row| row["dst"].as_str());
        destinations.map(str::to_owned).collect()
    };
    Ok((destinations(&routes), destinations(&fdb)))
}

/// Deletes the pods of n3 whose address is not in its new pod CIDR, until there are none. After the
/// reboot kubelet starts pods with the old network configuration, until the daemon has written the
/// new one.
fn replace_pods_outside(cluster: &SharedCluster, cidr: &str) -> Result {
    let cidr: ipnetwork::IpNetwork = cidr.parse()?;
    let kubectl = cluster.kubectl();
    Kubectl::retry(TIMEOUT, "pods in the new CIDR", || {
        let pods = kubectl.list("pods -l app=web --field-selector spec.nodeName=n3")?;
        ensure!(!pods.is_empty(), "no pod on n3");
        for pod in pods {
            let name = pod["metadata"]["name"].as_str().unwrap_or_default();
            let ip = pod["status"]["podIP"].as_str();
            let ip: IpAddr = ip
                .with_context(|| format!("{name} has no address"))?
                .parse()?;
            if !cidr.contains(ip) {
                kubectl.run(&format!("delete pod {name} --ignore-not-found"))?;
                anyhow::bail!("{name} had {ip}");
            }
        }
        Ok(())
    })
}
