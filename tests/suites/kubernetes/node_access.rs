//! The recipes of `docs/guides/node-access.md`.
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::kubernetes::{API_SERVER_IP, API_SERVICE_IP};
use lab::probe::ping;
use lab::{Result, Space, guide, wait};
use serde_json::{Value, json};

use crate::fixture;
use crate::refusal::{expect_dropped, expect_refused};
use crate::shared_cluster::{TIMEOUT, single_pod};

const GUIDE: &str = "docs/guides/node-access.md";

pub fn policy_allows_the_api_server_and_host_network_pods() -> Result {
    let heading = "Allow the API server and hostNetwork pods";
    let policy = guide::blocks(GUIDE, heading, "yaml")?
        .concat()
        .replace("192.0.2.10", API_SERVER_IP)
        .replace("192.0.2.0/27", "192.0.0.0/22");
    let policy: Value = serde_saphyr::from_str(&policy)?;
    fixture::with(|cluster| {
        let mut agent = single_pod("agent", "n3", json!({"command": ["sleep", "86400"]}));
        agent["spec"]["hostNetwork"] = true.into();
        let operator = single_pod("operator", "n1", json!({}));
        cluster.with_objects(&[policy, agent, operator], || {
            let operator = cluster.pods("app=operator", 1)?.remove(0);
            let agent = cluster.pods("app=agent", 1)?.remove(0);
            let other = cluster.web_pods()?.remove(1);
            let _servers = [
                agent.echo_servers(8126)?,
                agent.echo_servers(8127)?,
                operator.echo_servers(9443)?,
            ];
            let api_service = SocketAddr::new(API_SERVICE_IP.parse()?, 443);
            expect_open(&operator.space, api_service)?;
            expect_open(&operator.space, SocketAddr::new(agent.ip, 8126))?;
            expect_open(&agent.space, SocketAddr::new(operator.ip, 9443))?;
            expect_refused(&operator.space, SocketAddr::new(agent.ip, 8127))?;
            expect_refused(&operator.space, SocketAddr::new(other.ip, 80))?;
            expect_refused(&agent.space, SocketAddr::new(operator.ip, 80))?;
            expect_refused(&other.space, SocketAddr::new(operator.ip, 9443))
        })
    })
}

pub fn node_firewall_covers_node_ports() -> Result {
    let rules = guide::blocks(GUIDE, "Put a firewall on the nodes", "nft")?
        .concat()
        .replace(
            "192.0.2.10-192.0.2.19",
            "192.0.1.10-192.0.1.19, 192.0.2.10-192.0.2.19",
        )
        .replace(
            "2001:db8::10-2001:db8::19",
            "fd00:1::10-fd00:1::19, fd00:2::10-fd00:2::19",
        );
    let ports = [30080, 30081].map(|port| {
        json!({"name": format!("p{port}"), "port": port, "nodePort": port, "targetPort": 80})
    });
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "open", "namespace": "default"},
        "spec": {"type": "NodePort", "ipFamilyPolicy": "RequireDualStack", "selector": {"app": "web"}, "ports": ports},
    });
    fixture::with(|cluster| {
        let on_nodes = |script: &str| {
            let mut workers = cluster.kubernetes.workers.iter();
            workers.try_for_each(|worker| sh(worker.node().space(), script).map(drop))
        };
        let outside = cluster.kubernetes.fabric.space();
        let mut targets = Vec::new();
        for address in cluster.kubernetes.worker("n1").addresses() {
            let address = address.parse()?;
            targets.push([30080, 30081].map(|port| SocketAddr::new(address, port)));
        }
        let with_firewall = || -> Result {
            for [open, closed] in &targets {
                // Each connection can have another endpoint.
                (0..10).try_for_each(|_| connect(outside, *open))?;
                expect_dropped(outside, *closed)?;
            }
            let pods = cluster.web_pods()?;
            for address in pods[1..].iter().flat_map(|pod| pod.ips) {
                ping(&pods[0].space, address)?;
                connect(&pods[0].space, SocketAddr::new(address, 80))?;
            }
            cluster.expect_healthy_daemons()?;
            let status = "-n heddle exec daemonset/heddle -- /heddle status --json";
            let status: Value = serde_json::from_str(&cluster.kubectl().run(status)?)?;
            let fast_path = &status["fast_path"];
            let obstacles = fast_path["obstacles"].as_array().context("no fast path")?;
            ensure!(obstacles.is_empty(), "{fast_path}");
            Ok(())
        };
        cluster.with_objects(&[service], || {
            for [_, closed] in &targets {
                expect_open(outside, *closed)?;
            }
            // The second time is a reload.
            (0..2).try_for_each(|_| on_nodes(&format!("nft -f - <<'END'\n{rules}END")))?;
            let result = with_firewall();
            result.and(on_nodes("nft delete table inet node_firewall"))
        })
    })
}

fn connect(from: &Space, to: SocketAddr) -> Result {
    let connected = from.run(|| TcpStream::connect_timeout(&to, Duration::from_secs(5)));
    connected.map(drop).with_context(|| to.to_string())
}

fn expect_open(from: &Space, to: SocketAddr) -> Result {
    wait::until(TIMEOUT, "connection", || connect(from, to))
}
