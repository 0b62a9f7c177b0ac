//! A fixed egress address in a cluster that the chart has installed beside kube-proxy. The fabric's
//! router is the outside server, and records every source.
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::kubernetes::Kubectl;
use lab::probe::{Capture, Packet, TcpEcho, echo_byte, exchange, open_echo};
use lab::{Result, wait};
use serde_json::{Value, json};

use crate::fixture;
use crate::load_balancers::holder;
use crate::shared_cluster::{NODES, Pod, SharedCluster, TIMEOUT, daemon_set, single_pod};
use crate::uninstall::uninstall;

const SERVER: [&str; 2] = ["192.0.1.1", "fd00:1::1"];
const PORT: u16 = 7000;
/// The port to which the new pods connect.
const FIRST_PORT: u16 = 7001;
const NEW_PODS: usize = 50;

pub fn server_sees_only_the_fixed_address() -> Result {
    fixture::consume(|cluster| {
        let (kubectl, router) = (cluster.kubectl(), cluster.kubernetes.fabric.space().clone());
        let addresses = add_service(&kubectl)?;
        let mut servers = Vec::new();
        for address in SERVER {
            for port in [PORT, FIRST_PORT] {
                servers.push(TcpEcho::start(
                    &router,
                    SocketAddr::new(address.parse()?, port),
                )?);
            }
        }
        let mut clients = daemon_set("client", json!({}));
        clients["spec"]["template"]["metadata"]["labels"]["egress"] = "mail".into();
        kubectl.apply(clients.to_string())?;
        let pods = cluster.pods("app=client", NODES.len())?;
        wait_for_source(&pods, addresses)?;
        let capture = Capture::start(&router, Some("sw1"))?;

        cluster.with_objects(&new_pods(), || {
            Kubectl::retry(4 * TIMEOUT, "the new pods", || {
                cluster.pods("app=new", NEW_PODS)
            })
            .map(drop)
        })?;

        let mut streams = Vec::new();
        for pod in &pods {
            for address in SERVER {
                streams.push(open_echo(
                    &pod.space,
                    SocketAddr::new(address.parse()?, PORT),
                )?);
            }
        }
        kubectl.run("-n heddle rollout restart daemonset heddle")?;
        std::thread::scope(|scope| -> Result {
            let rollout = scope.spawn(|| {
                let mut status = kubectl.command("-n heddle rollout status daemonset heddle");
                status.deadline(3 * TIMEOUT).ok()
            });
            while !rollout.is_finished() {
                pods.iter()
                    .try_for_each(|pod| ensure_source(pod, addresses))?;
                streams.iter().try_for_each(echo_byte)?;
                std::thread::sleep(std::time::Duration::from_millis(100));
            }
            rollout
                .join()
                .ok()
                .context("the rollout panicked")?
                .map(drop)
        })?;
        streams.iter().try_for_each(echo_byte)?;

        let first = wait_for_holder(cluster, addresses[0], "")?;
        kubectl.run(&format!("cordon {first}"))?;
        let second = wait_for_holder(cluster, addresses[0], &first)?;
        wait_for_source(&pods, addresses)?;
        kubectl.run(&format!("uncordon {first}"))?;

        sh(&router, &format!("ip link set {second} nomaster"))?;
        let mut survivors = pods.clone();
        survivors.retain(|pod| pod.node != second);
        wait_for_source(&survivors, addresses)?;
        sh(&router, &format!("ip link set {second} master sw1"))?;
        wait_for_source(&pods, addresses)?;

        drop(streams);
        expect_sources(&capture.stop()?, addresses)?;
        kubectl
            .command("delete service/mail daemonset/client --cascade=foreground")
            .deadline(TIMEOUT)
            .ok()?;
        uninstall(cluster, |kubectl| {
            kubectl.helm().args(["uninstall", "heddle"]).ok().map(drop)
        })
    })
}

/// Creates an annotated Service for the pods with the label `egress=mail`, and returns its addresses.
fn add_service(kubectl: &Kubectl) -> Result<[IpAddr; 2]> {
    let service = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "mail", "namespace": "default", "annotations": {"heddle.dev/egress": "true"}},
        "spec": {"type": "LoadBalancer", "ipFamilyPolicy": "RequireDualStack", "selector": {"egress": "mail"}, "ports": [{"port": 80}]},
    });
    kubectl.apply(service.to_string())?;
    Kubectl::retry(TIMEOUT, "the addresses", || {
        let service = kubectl.get("service mail")?;
        let address = |index: usize| {
            let ip = &service["status"]["loadBalancer"]["ingress"][index]["ip"];
            ip.as_str().unwrap_or_default().parse::<IpAddr>()
        };
        let mut addresses = [address(0)?, address(1)?];
        addresses.sort();
        Ok(addresses)
    })
}

/// Selected pods on all nodes that connect as their first action. A pod becomes ready only if the
/// server has answered both connections.
fn new_pods() -> Vec<Value> {
    let [ipv4, ipv6] = SERVER;
    let script = format!(
        "for server in {ipv4} {ipv6}; do test -n \"$(echo | nc $server {FIRST_PORT})\" || exec sleep 86400; done; mkdir /connected; exec sleep 86400"
    );
    let probe = json!({"exec": {"command": ["test", "-d", "/connected"]}, "periodSeconds": 5, "timeoutSeconds": 30, "failureThreshold": 1000});
    let container = json!({"command": ["sh", "-c", script], "startupProbe": probe});
    let pod = |number: usize| {
        let node = NODES[number % NODES.len()].0;
        let mut pod = single_pod(&format!("new{number}"), node, container.clone());
        pod["metadata"]["labels"] = json!({"app": "new", "egress": "mail"});
        pod
    };
    (0..NEW_PODS).map(pod).collect()
}

fn ensure_source(pod: &Pod, addresses: [IpAddr; 2]) -> Result {
    for (server, expected) in SERVER.into_iter().zip(addresses) {
        let seen = exchange(&pod.space, SocketAddr::new(server.parse()?, PORT), b"x")?.seen;
        ensure!(seen.ip() == expected, "{} is seen as {seen}", pod.name);
    }
    Ok(())
}

fn wait_for_source(pods: &[Pod], addresses: [IpAddr; 2]) -> Result {
    pods.iter().try_for_each(|pod| {
        wait::until(TIMEOUT, "the egress address", || {
            ensure_source(pod, addresses)
        })
    })
}

/// Waits until a single node other than `former` has the address.
fn wait_for_holder(cluster: &SharedCluster, address: IpAddr, former: &str) -> Result<String> {
    wait::until(TIMEOUT, "a holder", || {
        let holder = holder(cluster, address)?;
        ensure!(holder != former, "{former} still has the address");
        Ok(holder)
    })
}

/// Fails unless the packets to the server have had exactly these sources.
fn expect_sources(packets: &[Packet], addresses: [IpAddr; 2]) -> Result {
    let mut sources = BTreeSet::new();
    for packet in packets {
        if let (Some((source, _)), Some((_, PORT | FIRST_PORT))) = (packet.ips, packet.ports) {
            sources.insert(source);
        }
    }
    ensure!(sources == addresses.into(), "{sources:?}");
    Ok(())
}
