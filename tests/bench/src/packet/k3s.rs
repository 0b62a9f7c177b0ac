//! The section `k3s`: connections to a ClusterIP under an ingress policy, with Heddle and with the
//! components that k3s uses by default. These are flannel's VXLAN backend, kube-proxy in iptables
//! mode, and kube-router's policy controller. k3s itself does not run.
mod firewall;

use std::net::{Ipv4Addr, TcpListener};

use anyhow::ensure;
use lab::kubernetes::FakeObjects;
use lab::overlay::CLUSTER;
use lab::{Need, Result, wait};
use serde_json::json;

use super::kube_proxy::{self, Mode};
use super::paths::{self, Families};
use super::services::{TARGET_PORT, add_service};
use super::sides::{Destination, Settings, Side, Way};
use super::turns::{self, Work};
use super::{TestPath, connect, flannel};
use crate::flanneld::Backend;
use crate::progress;
use crate::row::Findings;

const PEER: &str = "k3s-like stack";
const NEEDS: [Need; 4] = [
    Need::Kubernetes,
    Need::BridgeNetfilter,
    Need::Program("iptables"),
    Need::Program("ipset"),
];
const WITHIN_NODE: Way = Way {
    id: "k3s.near",
    what: "to a Service on the same node",
    destination: Destination::SameNode,
};
const BETWEEN_NODES: Way = Way {
    id: "k3s.far",
    what: "to a Service on another node",
    destination: Destination::OtherNode,
};
/// Each with its number of rounds.
const WORKS: [(Work, usize); 3] = [
    (Work::Connection, 1000),
    (Work::RoundTrip, 2000),
    (Work::Megabyte, 400),
];

/// Two nodes with kube-proxy's rules, and the paths from the client through two Services.
struct Stack {
    side: Side,
    near: TestPath,
    far: TestPath,
}

pub fn run() -> Result<Findings> {
    if let Some(why) = NEEDS.into_iter().find_map(Need::missing) {
        return Ok(Findings::skipped(format!("k3s: {why}")));
    }
    let peer = Stack::like_k3s()?;
    let stacks = [
        (
            "control",
            "control: the same stack again",
            Stack::like_k3s()?,
        ),
        (
            "control.no_policy",
            "control: the same stack without policy rules",
            Stack::with_flannel()?,
        ),
        (
            "direct",
            "Helm chart",
            Stack::with_heddle(Backend::HostGateway)?,
        ),
        (
            "vxlan",
            "Helm chart with VXLAN",
            Stack::with_heddle(Backend::Vxlan)?,
        ),
    ];
    let mut findings = Findings::default();
    findings.skipped.extend(flannel::caveat());
    for way in [WITHIN_NODE, BETWEEN_NODES] {
        progress(&format!("k3s: {}", way.what));
        let entries = stacks
            .each_ref()
            .map(|(id, what, stack)| way.entry(id, what, stack.path(&way).clone()));
        let rows = turns::compare(peer.path(&way), &entries, &WORKS)?;
        findings.rows.extend(rows);
    }
    Ok(findings)
}

impl Stack {
    fn like_k3s() -> Result<Self> {
        let stack = Self::with_flannel()?;
        firewall::load(&stack.side.pods)?;
        stack.wait_for_policy()?;
        Ok(stack)
    }

    fn with_flannel() -> Result<Self> {
        let side = Side::new(Settings::Flannel, Backend::Vxlan, None)?;
        Self::with_services(PEER, side, flannel::CLUSTER_CIDR)
    }

    fn with_heddle(backend: Backend) -> Result<Self> {
        let side = Side::new(Settings::Chart(Families::Ipv4), backend, None)?;
        let servers = json!({"key": "app", "operator": "In", "values": ["near", "far"]});
        let policy = json!({
            "metadata": {"namespace": "default", "name": "servers"},
            "spec": {
                "podSelector": {"matchExpressions": [servers]},
                "policyTypes": ["Ingress"],
                "ingress": [{
                    "from": [{"podSelector": {"matchLabels": {"app": "client"}}}],
                    "ports": [{"protocol": "TCP", "port": TARGET_PORT}],
                }],
            },
        });
        side.objects.set("networkpolicies", policy);
        let stack = Self::with_services("Heddle", side, CLUSTER[0])?;
        stack.wait_for_policy()?;
        Ok(stack)
    }

    fn with_services(name: &'static str, side: Side, cluster_cidr: &str) -> Result<Self> {
        let [client, near, far] = &side.pods;
        let objects = FakeObjects::default();
        let [near_path, far_path] = [(near, 81), (far, 82)].map(|(server, host)| {
            let cluster_ip = Ipv4Addr::new(10, 96, 0, host);
            let path = paths::between(name, client, server);
            add_service(&objects, cluster_ip, path, server.pod.node())
        });
        let nodes = [near.pod.node(), far.pod.node()];
        let endpoints = [near_path.address, far_path.address];
        kube_proxy::write_rules(Mode::Iptables, nodes, cluster_cidr, &objects, &endpoints)?;
        Ok(Self {
            side,
            near: near_path,
            far: far_path,
        })
    }

    /// Waits until the client cannot reach another port of the servers, so that no side is measured
    /// without its policy.
    fn wait_for_policy(&self) -> Result {
        for path in [&self.near, &self.far] {
            let listener = path.to.run(|| TcpListener::bind((path.address, 0)))?;
            let forbidden = listener.local_addr()?;
            wait::until(wait::TIMEOUT, "effect of the policy", || {
                let is_refused = path.from.run(|| connect(forbidden)).is_err();
                ensure!(is_refused, "{}: {forbidden} answers", path.name);
                Ok(())
            })?;
        }
        Ok(())
    }

    fn path(&self, way: &Way) -> &TestPath {
        if way.destination == Destination::SameNode {
            &self.near
        } else {
            &self.far
        }
    }
}
