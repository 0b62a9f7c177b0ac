//! Plays the same random histories in a cluster with the fast path and in one without.
//! `HEDDLE_SEED` selects other histories.
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::thread;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::kubernetes::{FakeApiServer, FakeObjects, node};
use lab::overlay::{Cluster, NODES, Placed};
use lab::{Random, Result, wait};
use serde_json::{Value, json};

use crate::fast_path::entries::{entries, name_timeouts};
use crate::fast_path::history::{End, History, Outcome, Parties};
use crate::fast_path::traffic::{
    BusyFlow, DROP_INVALID, NewFlows, RoundTrips, TIMEOUT, wait_for_links,
};

/// Each connection has its own server port, from this one.
const FIRST_PORT: u16 = 20_000;
/// The pods with their nodes. The first two are clients; a policy refuses all connections to the
/// second one.
const PODS: [(&str, usize); 5] = [
    ("open", 0),
    ("isolated", 0),
    ("near", 0),
    ("direct", 1),
    ("far", 2),
];
const CLIENTS: usize = 2;
/// The server whose translated address is that of its node.
const BEHIND_HOST_PORT: usize = 3;
const BEHIND_VXLAN: usize = 4;
/// On a busy machine a FIN could be sent twice, which connection tracking takes for the FIN of the
/// other side.
const NO_EARLY_RETRANSMISSIONS: &str = "sysctl -qw net.ipv4.tcp_early_retrans=0
    for family in -4 -6; do ip $family route | while read route; do ip $family route change $route rto_min 3s; done; done";

#[derive(Debug)]
struct Connection {
    client: usize,
    server: usize,
    /// The position in the addresses of a pod.
    family: usize,
    is_translated: bool,
    port: u16,
    history: History,
}

struct Side {
    cluster: Cluster,
    pods: Vec<Placed>,
    _server: FakeApiServer,
}

pub fn random_connections_behave_as_on_the_slow_path() -> Result {
    compare(&connections(&mut Random::from_environment()?))
}

/// Each end on each path, in both families and with both clients. A third of them goes through NAT.
fn connections(random: &mut Random) -> Vec<Connection> {
    let mut all = Vec::new();
    for server in CLIENTS..PODS.len() {
        for end in End::ALL {
            all.extend((0..2 * CLIENTS).map(|number| (server, end, number)));
        }
    }
    let connection = |(port, (server, end, number)): (u16, (usize, End, usize))| Connection {
        client: number / 2,
        server,
        family: number % 2,
        is_translated: random.below(3) == 0,
        port,
        history: History::random(random, end),
    };
    (FIRST_PORT..).zip(all).map(connection).collect()
}

fn compare(connections: &[Connection]) -> Result {
    let [fast, slow] = [Side::start("")?, Side::start("fast_path = false")?];
    for (member, links) in fast.cluster.members.iter().zip([3, 1, 1]) {
        wait_for_links(member, links)?;
    }
    let outcomes = [
        fast.with_shortcut(|| fast.play(connections))
            .context("fast path")?,
        slow.play(connections).context("slow path")?,
    ];
    for (connection, ((fast, _), (slow, _))) in
        connections.iter().zip(outcomes[0].iter().zip(&outcomes[1]))
    {
        ensure!(fast == slow, "{fast} instead of {slow}: {connection:#?}");
    }
    wait::until(TIMEOUT, "equal conntrack entries", || {
        for (number, (fast, slow)) in fast
            .cluster
            .members
            .iter()
            .zip(&slow.cluster.members)
            .enumerate()
        {
            let [with, without] = [entries(&fast.node)?, entries(&slow.node)?];
            for connection in connections
                .iter()
                .filter(|connection| number == 0 || PODS[connection.server].1 == number)
            {
                let [with, without] =
                    [&with, &without].map(|entries| entries.get(&connection.port));
                ensure!(
                    with.is_some() && with == without,
                    "{with:?} instead of {without:?} on {}: {connection:#?}",
                    fast.node.name()
                );
            }
        }
        Ok(())
    })?;
    // Before Linux 6.6, the direct path to the second node is slow.
    for member in [0, 2].map(|number| &fast.cluster.members[number]) {
        member.wait_for("packets on the fast path", |status| {
            status["fast_path"]["packets"].as_u64() > Some(100)
        })?;
    }
    Ok(())
}

impl Side {
    fn start(config: &str) -> Result<Side> {
        let mut cluster = Cluster::new(&format!(
            "membership = \"kubernetes\"\nkubeconfig = \"/etc/heddle/kubeconfig\"\nnetwork_policy = true\n{config}"
        ))?;
        let nodes = NODES.map(|(name, endpoints, cidr)| {
            let cidrs = [
                format!("10.32.{cidr}.0/24"),
                format!("fd32:0:0:{cidr}::/64"),
            ];
            let (name, mut node) = node(name, &endpoints.join(","), &cidrs[0]);
            node["spec"]["podCIDRs"] = json!(cidrs);
            (name, node)
        });
        let objects = FakeObjects::default();
        objects.set("namespaces", json!({"metadata": {"name": "default"}}));
        let spec = json!({"podSelector": {"matchLabels": {"app": "isolated"}}, "policyTypes": ["Ingress"]});
        objects.set(
            "networkpolicies",
            json!({"metadata": metadata("policy"), "spec": spec}),
        );
        let address = SocketAddr::new([192, 0, 1, 1].into(), 8000);
        let server = FakeApiServer::start_with(
            cluster.fabric.space(),
            address,
            BTreeMap::from(nodes),
            &objects,
        )?;
        for member in &cluster.members {
            member.node.run(|| {
                std::fs::write("/etc/heddle/kubeconfig", FakeApiServer::kubeconfig(address))
            })?;
        }
        cluster.start()?;
        cluster.ready()?;
        let mut pods = Vec::new();
        for (name, number) in PODS {
            let mut object =
                json!({"metadata": metadata(name), "spec": {"nodeName": NODES[number].0}});
            objects.set("pods", object.clone());
            let pod = cluster.members[number]
                .add_pod_with_args(name, &format!("IgnoreUnknown=1;K8S_POD_UID={name}"))?;
            let addresses: Vec<Value> = pod
                .addresses
                .iter()
                .map(|address| json!({"ip": address}))
                .collect();
            object["status"] = json!({"phase": "Running", "podIPs": addresses});
            objects.set("pods", object);
            sh(pod.pod.space(), NO_EARLY_RETRANSMISSIONS)?;
            pods.push(pod);
        }
        for member in &cluster.members {
            sh(member.node.space(), DROP_INVALID)?;
            name_timeouts(&member.node)?;
        }
        let side = Side {
            cluster,
            pods,
            _server: server,
        };
        side.add_services()?;
        Ok(side)
    }

    /// Translates an address for each server: on the node of the clients, which also masquerades
    /// half of these connections, or as a host port.
    fn add_services(&self) -> Result {
        for (server, pod) in self.pods.iter().enumerate().skip(CLIENTS) {
            let node = if server == BEHIND_HOST_PORT {
                PODS[server].1
            } else {
                0
            };
            for (family, (keyword, address)) in ["ip", "ip6"].iter().zip(&pod.addresses).enumerate()
            {
                let service = service(server, family);
                let table = format!(
                    "table {keyword} service{server} {{
                        chain in {{ type nat hook prerouting priority dstnat; {keyword} daddr {service} meta l4proto {{ tcp, udp }} th dport >= {FIRST_PORT} dnat to {address}; }}
                        chain out {{ type nat hook postrouting priority srcnat; ct status dnat meta l4proto {{ tcp, udp }} th dport & 4 == 4 masquerade; }}; }}"
                );
                self.cluster.members[node]
                    .node
                    .command("nft")
                    .arg(table)
                    .ok()?;
            }
        }
        Ok(())
    }

    /// Keeps the first and the third node busy during `work`, so that the packets of new and of
    /// idle connections bypass the VXLAN device.
    fn with_shortcut<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let members = &self.cluster.members;
        let load = BusyFlow::start(&members[0], &self.pods[0], &self.pods[BEHIND_VXLAN])?;
        let flows = NewFlows(&self.pods[0].pod, load.server.address());
        flows.wait_for_shortcut(&members[0].node)?;
        flows.wait_for_shortcut(&members[2].node)?;
        work()
    }

    fn play(&self, connections: &[Connection]) -> Result<Vec<Outcome>> {
        let play = |connection: &Connection| {
            let server = &self.pods[connection.server];
            let address = SocketAddr::new(server.addresses[connection.family], connection.port);
            let translated = SocketAddr::new(
                service(connection.server, connection.family),
                connection.port,
            );
            let parties = Parties {
                client: &self.pods[connection.client].pod,
                to: if connection.is_translated {
                    translated
                } else {
                    address
                },
                server: &server.pod,
                address,
            };
            connection
                .history
                .play(&parties)
                .with_context(|| format!("{connection:#?}"))
        };
        thread::scope(|scope| {
            let threads: Vec<_> = connections
                .iter()
                .map(|connection| scope.spawn(|| play(connection)))
                .collect();
            threads
                .into_iter()
                .map(|thread| thread.join().unwrap())
                .collect()
        })
    }
}

fn metadata(name: &str) -> Value {
    json!({"name": name, "namespace": "default", "uid": name, "labels": {"app": name}})
}

fn service(server: usize, family: usize) -> IpAddr {
    if server == BEHIND_HOST_PORT {
        return NODES[PODS[server].1].1[family].parse().unwrap();
    }
    let addresses = [format!("10.96.0.{server}"), format!("fd96::{server}")];
    addresses[family].parse().unwrap()
}
