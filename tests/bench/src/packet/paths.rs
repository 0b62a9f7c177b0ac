//! The measured paths: pairs of nodes that are connected by one veth pair, with a pod on each node.
//!
//! Heddle's and flannel's nodes are alike in all that neither product decides: the uplink with its MTU and offloads, the
//! MTU of pods, hairpin mode on their ports, br_netfilter, and IPv4 as the only family of pods.
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use lab::inspect::sh;
use lab::kubernetes::{ApiResponse, FakeApiServer};
use lab::overlay::{CLUSTER, Cluster, Member, gossip_config};
use lab::{Fabric, Node, Pod, Result, Space, find, wait};
use netlink::link::{self, Veth};
use netlink::netns::Netns;
use netlink::{Handle, Mac, sysctl, tc};
use serde_json::Value;

use super::TestPath;
use super::services::{self, ServicePath};
use super::workloads::virtio;
use crate::flanneld::{self, Backend, Flanneld};
use crate::peers::TIMEOUT;
use crate::release::Programs;

pub const BARE: &str = "two pods on a bare link";
pub const SLOW: &str = "Heddle";
pub const SLOW_DUAL_STACK: &str = "Heddle, IPv4 and IPv6";
pub const FAST: &str = "Heddle, fast path";
pub const DIRECT: &str = "Heddle, direct";
pub const DIRECT_SLOW: &str = "Heddle, direct, without eBPF";
pub const NEAR: &str = "Heddle, same node";
pub const NEAR_SLOW: &str = "Heddle, same node, without eBPF";
pub const BY_HAND: &str = "VXLAN by hand, no rules";
pub const FLANNEL: &str = "flannel's data path";
pub const HOST_GATEWAY: &str = "flannel's host-gw";
pub const NEAR_FLANNEL: &str = "flannel's, same node";

/// The bridge on nodes without Heddle; flannel uses this name.
const BRIDGE: &str = "cni0";
/// The second pod on the first node without Heddle.
const NEAR_POD: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 99, 1, 3));
/// For attaching the fast path to a thousand pods.
const ATTACHED: Duration = Duration::from_secs(30);
/// The pod on the second node without Heddle.
const FAR_POD: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 99, 2, 2));

/// The MTU that Heddle gives pods unless it encrypts, and that flannel gives them with VXLAN.
const POD_MTU: u16 = 1450;

/// Two nodes without Heddle, each with a pod.
pub type NodePair = [(Node, Pod); 2];

/// The address families of the pods of a cluster. The measured packets are always those of IPv4.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Families {
    /// As with flannel.
    Ipv4,
    Both,
}

/// All paths, and the nodes that they use.
pub struct Paths {
    pub all: Vec<TestPath>,
    /// Begins with those of [`SLOW`] and [`FAST`].
    clusters: Vec<Cluster>,
    flannel: NodePair,
    _other_pairs: [NodePair; 2],
    _near: Pod,
    services: Vec<ServicePath>,
}

impl Paths {
    pub fn new() -> Result<Paths> {
        let plain = pair()?;
        tunnel(&plain)?;
        let host_gateway = flannel(Backend::HostGateway)?;
        let flannel = flannel(Backend::Vxlan)?;
        let near = flannel[0].0.pod("near")?;
        plug(&flannel[0].0, &near, 1, 3)?;
        let mut all = vec![
            bare_link()?,
            between_pair(BY_HAND, &plain),
            between_pair(FLANNEL, &flannel),
            between_pair(HOST_GATEWAY, &host_gateway),
        ];
        all.push(TestPath {
            name: NEAR_FLANNEL,
            from: flannel[0].1.space().clone(),
            to: near.space().clone(),
            address: NEAR_POD,
            service: None,
        });
        let own = OwnPaths::new(None)?;
        all.extend(own.all);
        let mut names = vec![services::OWN, services::OWN_SLOW];
        if find::kubernetes().is_ok() {
            names.extend([services::KUBE_PROXY, services::FLANNEL]);
        }
        let services = services::add_paths(None, &names, &mut all)?;
        Ok(Paths {
            all,
            clusters: own.clusters,
            flannel,
            _other_pairs: [plain, host_gateway],
            _near: near,
            services,
        })
    }

    /// Adds pods to the bridge of the first node of [`FLANNEL`], [`SLOW`] and [`FAST`].
    pub fn fill(&self, pods: u16) -> Result {
        let (node, _) = &self.flannel[0];
        fill(node, BRIDGE, pods)?;
        for (name, cluster) in [SLOW, FAST].into_iter().zip(&self.clusters) {
            let member = &cluster.members[0];
            fill(&member.node, "cbr0", pods)?;
            if name == FAST {
                wait::until(ATTACHED, "fast path of all pods", || {
                    let links = &member.status()?["fast_path"]["links"];
                    ensure!(*links == 1 + u64::from(pods), "{links}");
                    Ok(())
                })?;
            }
        }
        Ok(())
    }

    /// Stops the daemons.
    pub fn stop(&mut self) -> Result {
        let mut members = self
            .clusters
            .iter_mut()
            .chain(self.services.iter_mut().flat_map(|side| &mut side.cluster))
            .flat_map(|cluster| &mut cluster.members);
        members.try_for_each(|member| member.stop(false))
    }
}

/// The paths between pods on nodes with Heddle, and their clusters.
pub struct OwnPaths {
    pub all: Vec<TestPath>,
    pub clusters: Vec<Cluster>,
}

impl OwnPaths {
    /// `programs` replace those of this build.
    pub fn new(programs: Option<&Programs>) -> Result<Self> {
        const VXLAN_WITHOUT_EBPF: &str = "routing = \"vxlan\"\nfast_path = false";
        let mut all = Vec::new();
        let mut clusters = Vec::new();
        for (name, families, config) in [
            (SLOW, Families::Ipv4, VXLAN_WITHOUT_EBPF),
            (FAST, Families::Ipv4, "routing = \"vxlan\""),
            (SLOW_DUAL_STACK, Families::Both, VXLAN_WITHOUT_EBPF),
        ] {
            let cluster = started(programs, families, config)?;
            all.push(between_pods(name, &cluster)?);
            clusters.push(cluster);
        }
        for (direct, near, config) in [
            (DIRECT, NEAR, ""),
            (DIRECT_SLOW, NEAR_SLOW, "fast_path = false"),
        ] {
            let cluster = started(programs, Families::Ipv4, config)?;
            wait_for_path(&cluster, "direct")?;
            all.push(between_pods(direct, &cluster)?);
            all.push(within_node(near, &cluster.members[0])?);
            clusters.push(cluster);
        }
        Ok(Self { all, clusters })
    }
}

/// Waits until both nodes reach each other on this kind of path, as their status names it.
pub fn wait_for_path(cluster: &Cluster, kind: &str) -> Result {
    for (member, peer) in cluster.members.iter().zip(["n2", "n1"]) {
        member.wait_for(&format!("{kind} path"), |status| {
            status["peers"][peer]["path"] == kind
        })?;
    }
    Ok(())
}

/// Adds two pods to a node that has one, and waits for their fast path if there is one.
fn within_node(name: &'static str, member: &Member) -> Result<TestPath> {
    let from = member.add_pod("from")?;
    let to = member.add_pod("to")?;
    wait_for_fast_path(member, 3)?;
    Ok(TestPath {
        name,
        from: from.pod.space().clone(),
        to: to.pod.space().clone(),
        address: to.addresses[0],
        service: None,
    })
}

/// Waits until this number of pods have the eBPF programs, unless the node has no fast path.
fn wait_for_fast_path(member: &Member, pods: u64) -> Result {
    member.wait_for("the fast path", |status| {
        status["fast_path"].is_null() || status["fast_path"]["links"] == pods
    })?;
    Ok(())
}

/// Adds a pod to both nodes, and waits for their fast path if there is one.
pub fn between_pods(name: &'static str, cluster: &Cluster) -> Result<TestPath> {
    let pods = cluster.pods()?;
    for member in &cluster.members {
        wait_for_fast_path(member, 1)?;
    }
    Ok(TestPath {
        name,
        from: pods[0].pod.space().clone(),
        to: pods[1].pod.space().clone(),
        address: pods[1].addresses[0],
        service: None,
    })
}

/// The path between the pods of a [`pair`].
pub fn between_pair(name: &'static str, pair: &NodePair) -> TestPath {
    TestPath {
        name,
        from: pair[0].1.space().clone(),
        to: pair[1].1.space().clone(),
        address: FAR_POD,
        service: None,
    }
}

/// flannel requires br_netfilter. Heddle's nodes have it too, because it is the default of a new network namespace.
fn enable_br_netfilter(pair: &NodePair) -> Result {
    let command = "sysctl -qw net.bridge.bridge-nf-call-iptables=1";
    pair.iter()
        .try_for_each(|(node, _)| sh(node.space(), command).map(drop))
}

/// Connects two nodes directly instead of through the fabric's switch, which would add the same cost to all paths and hide their
/// differences.
pub fn cable(fabric: &Fabric, nodes: [&Node; 2]) -> Result {
    for node in nodes {
        sh(node.space(), "ip link delete eth0")?;
    }
    let netns = |node: &Node| {
        format!(
            "/proc/{}/fd/{}",
            std::process::id(),
            node.space().net().as_raw_fd()
        )
    };
    if let Some(own) = virtio::machine() {
        let mut machine = Handle::new()?;
        let card = machine
            .link(&virtio::next_card())?
            .context("no network card is left")?;
        machine.execute(vec![link::move_to_netns(
            card.index,
            &Netns::open(Path::new(&netns(nodes[own])))?,
            "eth0",
            "",
        )])?;
        sh(
            nodes[1 - own].space(),
            "ip link add nowhere up type veth peer name eth0",
        )?;
    } else {
        sh(
            nodes[0].space(),
            &format!(
                "ip link add eth0 type veth peer name eth0 netns {}",
                netns(nodes[1])
            ),
        )?;
    }
    for (node, host) in nodes.into_iter().zip([11, 12]) {
        fabric.address(node, 1, host)?;
    }
    Ok(())
}

/// Two nodes with the daemon.
pub fn heddle(families: Families, config: &str) -> Result<Cluster> {
    started(None, families, config)
}

fn started(programs: Option<&Programs>, families: Families, config: &str) -> Result<Cluster> {
    let mut cluster = not_started(programs, families, &gossip_config(&["192.0.1.11"], config))?;
    cluster.start()?;
    cluster.ready()?;
    Ok(cluster)
}

/// Two nodes whose daemons have this configuration, and are not started. `programs` replace those of this build.
pub fn not_started(
    programs: Option<&Programs>,
    families: Families,
    config: &str,
) -> Result<Cluster> {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let member = |name, host| Member::new(&fabric, name, 1, host, config);
    let members = vec![member("n1", 11)?, member("n2", 12)?];
    if let Some(programs) = programs {
        members
            .iter()
            .try_for_each(|member| programs.install(member))?;
    }
    if families == Families::Ipv4 {
        let range = CLUSTER[0];
        let script = format!(
            r#"sed -i 's|^cluster_cidrs.*|cluster_cidrs = ["{range}"]|' /etc/heddle/heddle.toml"#
        );
        for member in &members {
            sh(member.node.space(), &script)?;
        }
    }
    cable(&fabric, [&members[0].node, &members[1].node])?;
    Ok(Cluster { fabric, members })
}

/// Two nodes with flannel's data path. If flanneld is not installed, its routes and rules are made by hand.
pub fn flannel(backend: Backend) -> Result<NodePair> {
    let pair = pair()?;
    if flanneld::name().is_some() {
        configure_by_flanneld(&pair, backend)?;
    } else {
        match backend {
            Backend::Vxlan => tunnel(&pair)?,
            Backend::HostGateway => route_directly(&pair)?,
            Backend::Wireguard => bail!(flanneld::MISSING),
        }
        for ((node, _), own) in pair.iter().zip([1, 2]) {
            add_flannel_rules(node, own)?;
        }
    }
    enable_br_netfilter(&pair)?;
    Ok(pair)
}

/// The floor: two pods at the ends of one veth pair, without a node, a bridge or rules.
fn bare_link() -> Result<TestPath> {
    let (from, to) = (Space::bare("from")?, Space::bare("to")?);
    from.connect("eth0", None, &to, "eth0")?;
    from.configure("eth0", &["10.99.2.1/24"])?;
    to.configure("eth0", &[&format!("{FAR_POD}/24")])?;
    Ok(TestPath {
        name: BARE,
        from,
        to,
        address: FAR_POD,
        service: None,
    })
}

/// Two nodes with a bridge and a pod each.
fn pair() -> Result<NodePair> {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let place = |name: &str, host: u8| -> Result<(Node, Pod)> {
        let node = Node::new(name)?;
        fabric.join(&node, 1, host)?;
        let pod = node.pod("pod")?;
        Ok((node, pod))
    };
    let pair = [place("h1", 11)?, place("h2", 12)?];
    cable(&fabric, [&pair[0].0, &pair[1].0])?;
    for ((node, pod), own) in pair.iter().zip([1, 2]) {
        let script = format!(
            "sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=0\n\
             ip link add {BRIDGE} address 02:00:00:00:98:0{own} type bridge\n\
             ip address add 10.99.{own}.1/24 dev {BRIDGE}\n\
             ip link set {BRIDGE} up"
        );
        sh(node.space(), &script)?;
        plug(node, pod, own, 2)?;
    }
    Ok(pair)
}

/// Joins two nodes by VXLAN devices with what flannel's have, made by `ip`.
fn tunnel(pair: &NodePair) -> Result {
    for ((node, _), (own, other)) in pair.iter().zip([(1, 2), (2, 1)]) {
        let script = format!(
            "ip link add flannel.1 up mtu 1450 address 02:00:00:00:99:0{own} type vxlan id 1 local 192.0.1.1{own} dev eth0 dstport 8472 nolearning\n\
             ip address add 10.99.{own}.0/32 dev flannel.1\n\
             bridge fdb append 02:00:00:00:99:0{other} dev flannel.1 dst 192.0.1.1{other} self permanent\n\
             ip neighbour add 10.99.{other}.0 lladdr 02:00:00:00:99:0{other} dev flannel.1 nud permanent\n\
             ip route add 10.99.{other}.0/24 via 10.99.{other}.0 dev flannel.1 onlink"
        );
        sh(node.space(), &script)?;
    }
    Ok(())
}

/// Joins two nodes by the routes of flannel's backend `host-gw`, made by `ip`.
fn route_directly(pair: &NodePair) -> Result {
    for ((node, _), other) in pair.iter().zip([2, 1]) {
        node.space()
            .route(&format!("10.99.{other}.0/24"), &format!("192.0.1.1{other}"))?;
    }
    Ok(())
}

/// Runs flanneld on two nodes until it has configured them. Each has its own fake API server.
fn configure_by_flanneld(pair: &NodePair, backend: Backend) -> Result {
    let server = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 8001);
    let nodes: BTreeMap<String, Value> = [("h1", 1), ("h2", 2)]
        .map(|(name, own)| {
            let endpoint = Ipv4Addr::new(192, 0, 1, 10 + own);
            let mac = Mac::from([2, 0, 0, 0, 0x99, own]);
            flanneld::node(name, endpoint, &format!("10.99.{own}.0/24"), mac, backend)
        })
        .into();
    for (node, _) in pair {
        FakeApiServer::start(node.space(), server, ApiResponse::Nodes(nodes.clone()))?;
        let mut flanneld = Flanneld::on(node, server, "10.99.0.0/16", backend)?;
        flanneld.start(1)?;
        let rules = "iptables-save | grep MASQUERADE; iptables-save | grep 'j FLANNEL-FWD'";
        wait::until(TIMEOUT, "rules of flanneld", || sh(node.space(), rules))?;
    }
    Ok(())
}

/// Attaches a pod to the bridge, with host number `host` in the subnet of node `own`. The port is in hairpin mode, as
/// the conflists of flannel and Heddle request.
fn plug(node: &Node, pod: &Pod, own: u8, host: u8) -> Result {
    let netns = pod.netns().display();
    let script = format!(
        "ip link add p{host} mtu {POD_MTU} type veth peer name eth0 mtu {POD_MTU} netns {netns}\n\
         ip link set p{host} master {BRIDGE} up\n\
         bridge link set dev p{host} hairpin on"
    );
    sh(node.space(), &script)?;
    let script = format!(
        "ip link set lo up\nip address add 10.99.{own}.{host}/24 dev eth0\nip link set eth0 up\nip route add default via 10.99.{own}.1"
    );
    sh(pod.space(), &script).map(drop)
}

/// Attaches this number of veth pairs to a bridge. Their other ends are in one network namespace.
fn fill(node: &Node, bridge: &str, pods: u16) -> Result {
    let crowd = node.pod("crowd")?;
    // Duplicate address detection on a thousand interfaces would flood the bridge for seconds.
    crowd.run(|| sysctl::ensure("net/ipv6/conf/default/disable_ipv6", "1"))?;
    node.run(|| {
        let netns = Netns::open(crowd.netns())?;
        let mut host = Handle::new()?;
        let bridge = host.link(bridge)?.context("no bridge")?.index;
        let mac = |end: u8, number: u16| {
            let [high, low] = number.to_be_bytes();
            Mac::from([2, 9, 0, end, high, low])
        };
        for number in 0..pods {
            let (name, peer_name) = (format!("crowd{number}"), format!("eth{number}"));
            let veth = Veth {
                name: &name,
                peer_name: &peer_name,
                peer_netns: &netns,
                mtu: None,
                mac: mac(0, number),
                peer_mac: mac(1, number),
                master: Some(bridge),
                up: true,
            };
            host.execute(vec![veth.request()])?;
            let port = host.link(&name)?.context("no port")?.index;
            host.execute(vec![tc::add_clsact_qdisc(port)])?;
        }
        let mut inside = Handle::in_netns(&netns)?;
        let ends = inside.links()?;
        let ups = ends.iter().map(|end| link::set_up(end.index));
        Ok(inside.execute(ups.collect())?)
    })
}

/// The iptables rules of flanneld 0.28 with `--ip-masq`.
fn add_flannel_rules(node: &Node, own: u8) -> Result {
    let subnet = format!("10.99.{own}.0/24");
    let [masq, forward] =
        ["masq", "forward"].map(|of| format!("-m comment --comment \"flanneld {of}\""));
    let script = format!(
        "iptables-restore <<'EOF'\n\
         *nat\n\
         :FLANNEL-POSTRTG - [0:0]\n\
         -A POSTROUTING {masq} -j FLANNEL-POSTRTG\n\
         -A FLANNEL-POSTRTG -m mark --mark 0x4000/0x4000 {masq} -j RETURN\n\
         -A FLANNEL-POSTRTG -s {subnet} -d 10.99.0.0/16 {masq} -j RETURN\n\
         -A FLANNEL-POSTRTG -s 10.99.0.0/16 -d {subnet} {masq} -j RETURN\n\
         -A FLANNEL-POSTRTG ! -s 10.99.0.0/16 -d {subnet} {masq} -j RETURN\n\
         -A FLANNEL-POSTRTG -s 10.99.0.0/16 ! -d 224.0.0.0/4 {masq} -j MASQUERADE --random-fully\n\
         -A FLANNEL-POSTRTG ! -s 10.99.0.0/16 -d 10.99.0.0/16 {masq} -j MASQUERADE --random-fully\n\
         COMMIT\n\
         *filter\n\
         :FLANNEL-FWD - [0:0]\n\
         -A FORWARD {forward} -j FLANNEL-FWD\n\
         -A FLANNEL-FWD -s 10.99.0.0/16 {forward} -j ACCEPT\n\
         -A FLANNEL-FWD -d 10.99.0.0/16 {forward} -j ACCEPT\n\
         COMMIT\n\
         EOF"
    );
    sh(node.space(), &script).map(drop)
}
