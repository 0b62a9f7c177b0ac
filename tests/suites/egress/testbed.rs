//! n1 and n2 in the LAN of two pools, n3 behind the router, and servers on the router.
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, ensure};
use lab::failure::{Failure, ensure_fails};
use lab::inspect::addresses;
use lab::kubernetes::{FakeApiServer, FakeObjects};
use lab::overlay::{Cluster, NODES, Placed};
use lab::probe::{Capture, LossMeter, Packet, TcpEcho, UdpEcho, exchange};
use lab::{Result, Space, wait};
use serde_json::{Value, json};

use super::changes::wait_for_echoes;
use crate::network_policy::testbed::send_all_errors;
use crate::services::testbed::at;

/// Each of these has an address of each family.
pub type Pair = [&'static str; 2];

pub const MAIL: Pair = ["192.0.1.200", "fd00:1::c8"];
pub const SHOP: Pair = ["192.0.1.201", "fd00:1::c9"];
/// In a pool for another namespace.
pub const RESERVED: Pair = ["192.0.1.208", "fd00:1::d0"];
/// The router's addresses outside the LAN of the pools, and in it.
pub const SERVER: Pair = ["192.0.2.1", "fd00:2::1"];
pub const LAN_SERVER: Pair = ["192.0.1.1", "fd00:1::1"];
/// A list of exclusions that contains [`LAN_SERVER`], but not [`SERVER`].
pub const LAN_CIDRS: &str = "192.0.1.0/24, fd00:1::/64";
pub const PORT: u16 = 7000;
pub const EGRESS: &str = "egress = true";
const POOLS: &str = r#"pools = [
    { name = "lan", addresses = ["192.0.1.200/30", "fd00:1::c8/126", "192.0.9.200/32", "fd00:9::c8/128"] },
    { name = "reserved", addresses = ["192.0.1.208/30", "fd00:1::d0/126"], namespaces = ["other"] },
]"#;

pub struct Testbed {
    pub objects: FakeObjects,
    _echoes: Vec<(TcpEcho, UdpEcho)>,
    pub server: FakeApiServer,
    pub cluster: Cluster,
}

/// An annotated Service with these addresses, which selects the pods with the label `app=NAME`.
pub fn service(name: &str, addresses: &[&str]) -> Value {
    let ingress: Vec<_> = addresses.iter().map(|ip| json!({"ip": ip})).collect();
    let number = name.as_bytes()[0];
    json!({
        "metadata": {"namespace": "default", "name": name, "annotations": {"heddle.dev/egress": "true"}},
        "spec": {
            "type": "LoadBalancer", "selector": {"app": name}, "ports": [{"port": 80, "protocol": "TCP"}],
            "clusterIPs": [format!("10.96.0.{number}"), format!("fd96::{number}")],
        },
        "status": {"loadBalancer": {"ingress": ingress}},
    })
}

/// The Service `mail`, with a list of excluded destinations.
pub fn excluding(addresses: &[&str], list: &str) -> Value {
    let mut service = service("mail", addresses);
    service["metadata"]["annotations"]["heddle.dev/egress-exclude"] = list.into();
    service
}

fn pod_object(node: usize, name: &str, app: &str) -> Value {
    json!({
        "metadata": {"namespace": "default", "name": name, "uid": name, "labels": {"app": app}},
        "spec": {"nodeName": NODES[node].0},
    })
}

/// The addresses of a node in its LAN.
pub fn node_addresses(node: usize) -> Pair {
    [NODES[node].1[0], NODES[node].1[1]]
}

/// Fails unless the first attempt to connect to each server has the source of its family.
pub fn ensure_source(pod: &Placed, servers: Pair, sources: Pair) -> Result {
    for (server, source) in servers.into_iter().zip(sources) {
        let seen = exchange(pod.pod.space(), at(server, PORT), b"x")?.seen.ip();
        let name = pod.pod.name();
        ensure!(
            seen == source.parse::<IpAddr>()?,
            "{name} is seen as {seen}, not {source}"
        );
    }
    Ok(())
}

impl Testbed {
    /// Ready nodes, with further top-level keys for the daemons.
    pub fn new(config: &str) -> Result<Self> {
        let objects = FakeObjects::default();
        let config = format!("network_policy = true\n{config}\n[load_balancer]\n{EGRESS}\n{POOLS}");
        let (mut cluster, server) = Cluster::on_kubernetes(&config, &objects, |_| {})?;
        for member in &cluster.members {
            send_all_errors(member.node.space())?;
        }
        cluster.start()?;
        cluster.ready()?;
        let router = cluster.fabric.space();
        let mut echoes = Vec::new();
        for address in SERVER.into_iter().chain(LAN_SERVER) {
            let address = at(address, PORT);
            echoes.push((
                TcpEcho::start(router, address)?,
                UdpEcho::start(router, address)?,
            ));
        }
        let bed = Self {
            objects,
            _echoes: echoes,
            server,
            cluster,
        };
        bed.wait_for_direct_paths()?;
        Ok(bed)
    }

    pub fn wait_for_direct_paths(&self) -> Result {
        for (member, peer) in self.cluster.members.iter().zip(["n2", "n1"]) {
            member.wait_for("the direct path", |status| {
                status["peers"][peer]["path"] == "direct"
            })?;
        }
        Ok(())
    }

    pub fn node(&self, index: usize) -> &Space {
        self.cluster.members[index].node.space()
    }

    pub fn router(&self) -> &Space {
        self.cluster.fabric.space()
    }

    /// Starts a pod with the label `app`, as kubelet does: its status has addresses only after ADD.
    pub fn add_pod(&self, node: usize, name: &str, app: &str) -> Result<Placed> {
        let pod = self.add_sandbox(node, name, app)?;
        let addresses: Vec<_> = pod.addresses.iter().map(|ip| json!({"ip": ip})).collect();
        let mut object = pod_object(node, name, app);
        object["status"] = json!({"phase": "Running", "podIPs": addresses});
        self.objects.set("pods", object);
        Ok(pod)
    }

    /// Starts a pod whose status has no addresses, as during a `postStart` hook.
    pub fn add_sandbox(&self, node: usize, name: &str, app: &str) -> Result<Placed> {
        self.objects.set("pods", pod_object(node, name, app));
        let args = format!("IgnoreUnknown=1;K8S_POD_UID={name}");
        self.cluster.members[node].add_pod_with_args(name, &args)
    }

    pub fn set_cordon(&self, node: usize, is_cordoned: bool) {
        let (name, endpoints, number) = NODES[node];
        let (name, mut node) = lab::kubernetes::new_node(name, &endpoints.join(","), number);
        node["spec"]["unschedulable"] = is_cordoned.into();
        self.server.update_nodes(vec![(name, node)]);
    }

    /// A pod with the label `app` on each node of the LAN. One of them runs on the holder.
    pub fn add_pods(&self, app: &str) -> Result<[Placed; 2]> {
        let add = |node: usize| self.add_pod(node, &format!("{app}{node}"), app);
        Ok([add(0)?, add(1)?])
    }

    pub fn set_label(&self, pod: &Placed, app: &str) -> Result {
        let mut pods = self.objects.all("pods").into_iter();
        let object = pods.find(|object| object["metadata"]["name"] == pod.pod.name());
        let mut object = object.context("no such pod")?;
        object["metadata"]["labels"]["app"] = app.into();
        self.objects.set("pods", object);
        Ok(())
    }

    /// Creates an annotated Service, and waits until each of its addresses has a holder that both
    /// nodes of the LAN know.
    pub fn add_service(&self, name: &str, addresses: Pair) -> Result {
        self.objects.set("services", service(name, &addresses));
        for member in &self.cluster.members[..2] {
            member.wait_for("the holders", |status| {
                let mut services = status["egress"].as_array().into_iter().flatten();
                services.any(|service| {
                    let is_held = |family: usize| {
                        let holder = &service["egress_addresses"][family]["holder"];
                        holder == "n1" || holder == "n2"
                    };
                    service["name"] == format!("default/{name}") && is_held(0) && is_held(1)
                })
            })?;
        }
        Ok(())
    }

    /// Waits until a single node has an IPv4 address, and returns it.
    pub fn holder(&self, address: &str) -> Result<usize> {
        self.until("a single holder", || {
            let mut holders = Vec::new();
            for node in 0..2 {
                if addresses(self.node(node), "eth0")?.contains(&format!("{address}/32")) {
                    holders.push(node);
                }
            }
            ensure!(holders.len() == 1, "{holders:?}");
            Ok(holders[0])
        })
    }

    pub fn wait_for_source(&self, pods: &[Placed], sources: Pair) -> Result {
        for pod in pods {
            self.until("the source", || ensure_source(pod, SERVER, sources))?;
        }
        Ok(())
    }

    /// Waits until the pod of each node in the LAN reaches [`LAN_SERVER`] from its node's address.
    pub fn wait_for_exclusion(&self, pods: &[Placed; 2]) -> Result {
        for (node, pod) in pods.iter().enumerate() {
            self.until("the node's address", || {
                ensure_source(pod, LAN_SERVER, node_addresses(node))
            })?;
        }
        Ok(())
    }

    pub fn wait_until_refused(&self, pods: &[Placed]) -> Result {
        for pod in pods {
            for server in SERVER {
                self.until("a refused connection", || {
                    let attempt = exchange(pod.pod.space(), at(server, PORT), b"x");
                    ensure_fails(attempt, Failure::Unreachable)
                })?;
            }
        }
        Ok(())
    }

    /// Runs `body`, and fails if a packet reaches a server of the router with another source than
    /// the `allowed` ones.
    pub fn expect_only(&self, allowed: &[&str], body: impl FnOnce() -> Result) -> Result {
        let recorder = Recorder::start(self.router())?;
        body()?;
        recorder.expect_only(allowed)
    }

    /// Fails unless the `flows` work, and use the nodes' addresses. TCP is ignored: a connection
    /// may be open when its pod stops using an egress address, and masquerading skips its
    /// retransmitted FIN, as for any pod.
    pub fn expect_masqueraded(&self, flows: &mut [LossMeter]) -> Result {
        wait_for_echoes(flows)?;
        let recorder = Recorder::start(self.router())?;
        wait_for_echoes(flows)?;
        let of_nodes = [node_addresses(0), node_addresses(1)].concat();
        recorder.expect_only_in(|packet| packet.protocol == "udp", &of_nodes)
    }

    /// Waits for a Kubernetes Event on the Service `name` with a text in its message.
    pub fn wait_for_event(&self, name: &str, reason: &str, text: &str) -> Result {
        self.until(text, || {
            let events = self.objects.all("events");
            let is_wanted = |event: &Value| {
                event["involvedObject"]["name"] == name
                    && event["reason"] == reason
                    && event["message"].to_string().contains(text)
            };
            ensure!(events.iter().any(is_wanted), "{events:?}");
            Ok(())
        })
    }

    pub fn until<T>(&self, what: &str, check: impl FnMut() -> Result<T>) -> Result<T> {
        let members = &self.cluster.members;
        wait::until(wait::TIMEOUT, what, check)
            .with_context(|| members[0].log() + &members[1].log())
    }
}

/// Records the packets that the router receives.
pub struct Recorder([Capture; 2]);

impl Recorder {
    pub fn start(router: &Space) -> Result<Self> {
        let capture = |switch| Capture::start(router, Some(switch));
        Ok(Self([capture("sw1")?, capture("sw2")?]))
    }

    /// Fails if a packet to [`PORT`] has had another source than the `allowed` ones.
    pub fn expect_only(self, allowed: &[&str]) -> Result {
        self.expect_only_in(|_| true, allowed)
    }

    /// The same, but ignores packets to `excluded` servers. A connection to one may be open when
    /// the exclusion takes effect, and masquerading skips its retransmissions, as for any pod.
    pub fn expect_only_except_to(self, excluded: &[&str], allowed: &[&str]) -> Result {
        let is_excluded = |(_, server): (_, IpAddr)| excluded.contains(&&*server.to_string());
        self.expect_only_in(|packet| !packet.ips.is_some_and(is_excluded), allowed)
    }

    fn expect_only_in(self, is_checked: impl Fn(&Packet) -> bool, allowed: &[&str]) -> Result {
        let mut others = BTreeSet::new();
        for capture in self.0 {
            for packet in capture.stop()? {
                if let (Some((source, _)), Some((port, PORT))) = (packet.ips, packet.ports)
                    && is_checked(&packet)
                    && !allowed.contains(&source.to_string().as_str())
                {
                    others.insert(SocketAddr::new(source, port));
                }
            }
        }
        ensure!(others.is_empty(), "other sources: {others:?}");
        Ok(())
    }
}
