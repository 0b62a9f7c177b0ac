//! Two nodes in different layer 2 segments, whose daemons enforce policies.
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::kubernetes::{FakeApiServer, FakeObjects, node};
use lab::overlay::{Member, Placed};
use lab::probe::TcpEcho;
use lab::{Fabric, Result, Space, wait};
use serde_json::{Value, json};

use crate::network_policy::TIMEOUT;
use crate::network_policy::attempt::{Outcome, attempt};

/// Name, switch, host number, and underlay addresses.
const NODES: [(&str, u8, u8, [&str; 2]); 2] = [
    ("n1", 1, 11, ["192.0.1.11", "fd00:1::11"]),
    ("n2", 2, 12, ["192.0.2.12", "fd00:2::12"]),
];

pub const API_SERVER: &str = "192.0.1.1:8000";

pub struct Testbed {
    pub objects: FakeObjects,
    pub members: Vec<Member>,
    /// The number of created pods.
    created: AtomicU32,
    pub server: FakeApiServer,
    pub fabric: Fabric,
}

pub fn connect(space: &Space, to: SocketAddr) -> Result<Outcome> {
    Ok(space.run(|| attempt("TCP", to)))
}

/// A NetworkPolicy in the namespace `default`.
pub fn policy(name: &str, spec: &Value) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": name, "namespace": "default"}, "spec": spec,
    })
}

/// Kernels limit the rate of ICMP errors, but some tests refuse thousands of packets per second.
pub fn send_all_errors(space: &Space) -> Result {
    let script = "sysctl -qw net.ipv4.icmp_ratemask=0; echo >/proc/sys/net/ipv6/icmp/ratemask";
    sh(space, script).map(drop)
}

/// Waits until each member's rules reflect all changes to `objects`.
pub fn wait_until_applied(objects: &FakeObjects, members: &[Member]) -> Result {
    for member in members {
        wait::until(TIMEOUT, "rules for the last change", || {
            let description = member.heddle("policy --json").ok()?;
            let description: Value = serde_json::from_str(&description)?;
            let versions = &description["versions"];
            for (kind, plural) in [
                ("namespaces", "namespaces"),
                ("network_policies", "networkpolicies"),
                ("cluster_network_policies", "clusternetworkpolicies"),
                ("pods", "pods"),
            ] {
                let version = if kind == "pods" && description["pod_scope"] == "node" {
                    objects.version_on(plural, member.node.name())
                } else {
                    objects.version(plural)
                };
                ensure!(versions[kind].as_u64() >= Some(version), "{versions}");
            }
            Ok(())
        })?;
    }
    Ok(())
}

impl Testbed {
    pub fn new() -> Result<Self> {
        Self::with(24, "")
    }

    /// With IPv4 pod CIDRs of this prefix length, and further keys for the daemons.
    pub fn with(prefix: u8, config: &str) -> Result<Self> {
        Self::with_objects(FakeObjects::default(), prefix, config)
    }

    /// The same with objects that exist before the daemons start.
    pub fn with_objects(objects: FakeObjects, prefix: u8, config: &str) -> Result<Self> {
        let fabric = Fabric::new()?;
        fabric.switch(1)?;
        fabric.switch(2)?;
        let labels = json!({"kubernetes.io/metadata.name": "default"});
        let namespace = json!({"metadata": {"name": "default", "labels": labels}});
        objects.set("namespaces", namespace);
        let nodes = (1..).zip(NODES).map(|(number, (name, _, _, addresses))| {
            let cidrs = [
                format!("10.32.{number}.0/{prefix}"),
                format!("fd32:0:0:{number}::/64"),
            ];
            let (name, mut node) = node(name, &addresses.join(","), &cidrs[0]);
            node["spec"]["podCIDRs"] = json!(cidrs);
            (name, node)
        });
        let nodes: BTreeMap<String, Value> = nodes.collect();
        let address = API_SERVER.parse()?;
        let server = FakeApiServer::start_with(fabric.space(), address, nodes, &objects)?;
        let mut members = Vec::new();
        for (name, switch, host, _) in NODES {
            let config = format!(
                "membership = \"kubernetes\"\nkubeconfig = \"/etc/heddle/kubeconfig\"\nnetwork_policy = true\n{config}"
            );
            let mut member = Member::new(&fabric, name, switch, host, &config)?;
            let kubeconfig = FakeApiServer::kubeconfig(address);
            member
                .node
                .run(|| std::fs::write("/etc/heddle/kubeconfig", kubeconfig))?;
            send_all_errors(member.node.space())?;
            member.start()?;
            members.push(member);
        }
        for member in &members {
            member.wait_ready(1)?;
        }
        Ok(Self {
            objects,
            members,
            created: AtomicU32::new(0),
            server,
            fabric,
        })
    }

    /// Starts a pod in the namespace `default` with a label.
    pub fn add(&self, node: usize, name: &str, label: &str) -> Result<Placed> {
        let (key, value) = label.split_once('=').unwrap();
        let metadata = json!({"name": name, "namespace": "default", "labels": {key: value}});
        self.start(node, name, json!({"metadata": metadata, "spec": {}}))
    }

    /// Starts the pod that `object` describes, as kubelet does: its status has addresses only after
    /// ADD. The UID is `uid-ID`.
    pub fn start(&self, node: usize, id: &str, object: Value) -> Result<Placed> {
        let (placed, object) = self.start_unreported(node, id, object)?;
        self.report(object, &placed.addresses);
        Ok(placed)
    }

    /// The same without the addresses in the status. Also returns the object of the pod.
    pub fn start_unreported(
        &self,
        node: usize,
        id: &str,
        mut object: Value,
    ) -> Result<(Placed, Value)> {
        object["metadata"]["uid"] = format!("uid-{id}").into();
        object["metadata"]["creationTimestamp"] = self.next_time().into();
        object["spec"]["nodeName"] = NODES[node].0.into();
        object["status"] = json!({"phase": "Pending"});
        self.objects.set("pods", object.clone());
        let args = format!("IgnoreUnknown=1;K8S_POD_UID=uid-{id}");
        let placed = self.members[node].add_pod_with_args(id, &args)?;
        Ok((placed, object))
    }

    /// Sets the addresses in the status of a pod.
    pub fn report(&self, mut object: Value, addresses: &[IpAddr]) {
        let ips = addresses.iter();
        let ips: Vec<_> = ips.map(|address| json!({"ip": address})).collect();
        object["status"] = json!({"phase": "Running", "podIPs": ips});
        self.objects.set("pods", object);
    }

    /// The time of creation for the next pod, one second after the previous one.
    fn next_time(&self) -> String {
        let seconds = self.created.fetch_add(1, Ordering::Relaxed);
        let (day, hour) = (1 + seconds / 86_400, seconds / 3600 % 24);
        let (minute, second) = (seconds / 60 % 60, seconds % 60);
        format!("2026-01-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
    }

    /// Ends a pod as kubelet does. The API server still reports it.
    pub fn stop(&self, pod: &Placed) -> Result {
        let member = self
            .members
            .iter()
            .find(|member| member.node.name() == pod.pod.node().name());
        member
            .context("a pod of the testbed")?
            .delete_pod(&pod.pod)?;
        pod.pod.unmount(false)
    }

    /// Removes a pod of the namespace `default` from the API server.
    pub fn forget(&self, pod: &Placed) {
        let name = format!("default/{}", pod.pod.name());
        self.objects.delete("pods", &name);
    }

    /// Waits until the rules of all nodes contain all changes of objects.
    pub fn wait_until_applied(&self) -> Result {
        wait_until_applied(&self.objects, &self.members)
    }

    pub fn node_addresses(&self, node: usize) -> Vec<IpAddr> {
        let addresses = NODES[node].3.iter();
        addresses.map(|address| address.parse().unwrap()).collect()
    }

    /// Echo servers on these ports of all addresses of a pod.
    pub fn serve(&self, server: &Placed, ports: &[u16]) -> Result<Vec<TcpEcho>> {
        let servers = ports
            .iter()
            .map(|port| self.serve_in(server.pod.space(), &server.addresses, *port));
        Ok(servers
            .collect::<Result<Vec<_>>>()?
            .into_iter()
            .flatten()
            .collect())
    }

    pub fn serve_in(&self, space: &Space, addresses: &[IpAddr], port: u16) -> Result<Vec<TcpEcho>> {
        let addresses = addresses.iter();
        addresses
            .map(|address| TcpEcho::start(space, (*address, port).into()))
            .collect()
    }

    /// Waits until attempts to connect to each address have this outcome.
    pub fn expect(&self, client: &Placed, server: &Placed, port: u16, expected: Outcome) -> Result {
        for address in &server.addresses {
            let what = format!(
                "{} to {} port {port}: {expected:?}",
                client.pod.name(),
                server.pod.name()
            );
            wait::until(TIMEOUT, &what, || {
                let outcome = connect(client.pod.space(), (*address, port).into())?;
                ensure!(outcome == expected, "{address}: {outcome:?}");
                Ok(())
            })?;
        }
        Ok(())
    }
}
