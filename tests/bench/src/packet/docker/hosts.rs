//! Docker hosts in a LAN with only IPv4, and the containers of one network on them. Each product
//! keeps its own MTU.
use anyhow::Context;
use lab::docker::{Docker, IMAGE, Release};
use lab::inspect::sh;
use lab::overlay::{Cluster, PROGRAM};
use lab::probe::ping;
use lab::{Node, Result, wait};
use netlink::nft::IpFamily;

use crate::packet::sides::{Destination, Way};
use crate::packet::{TestPath, paths};
use crate::progress;

/// The network that Heddle's driver creates.
pub const DEFAULT_NETWORK: &str = "heddle";
/// A network that the user creates, as Compose does for a project.
pub const OWN_NETWORK: &str = "shop";
const MANAGER: &str = "192.0.1.11";

/// Heddle's setting `routing`.
#[derive(Clone, Copy)]
pub enum Routing {
    /// IPv4 takes a direct route. IPv6 takes the tunnel, because the LAN lacks it.
    Auto,
    Vxlan,
}

/// The first host runs the containers `client` and `near`; the second one, if any, runs `far`.
pub struct Hosts {
    engines: Vec<Docker>,
    network: &'static str,
    cluster: Option<Cluster>,
}

impl Hosts {
    /// One host with a user-defined bridge network.
    pub fn with_bridge() -> Result<Self> {
        progress("docker: a host with a bridge");
        let [node, _] = paths::bare_nodes()?;
        prepare(&node)?;
        disable_bridge_netfilter(&node)?;
        let engine = start_engine(Docker::new(&node, Release::Current)?)?;
        engine.run(&format!("network create {OWN_NETWORK}"))?;
        Self::with_containers(vec![engine], OWN_NETWORK, None)
    }

    /// A manager and a worker with an attachable overlay network.
    pub fn with_swarm() -> Result<Self> {
        progress("docker: hosts with Swarm");
        let mut engines = Vec::new();
        for node in paths::bare_nodes()? {
            prepare(&node)?;
            engines.push(start_engine(Docker::new(&node, Release::Current)?)?);
        }
        let (manager, worker) = (&engines[0], &engines[1]);
        manager.run(&format!("swarm init --advertise-addr {MANAGER}"))?;
        let token = manager.run("swarm join-token --quiet worker")?;
        worker.run(&format!("swarm join --token {token} {MANAGER}"))?;
        manager.run(&format!(
            "network create -d overlay --attachable {OWN_NETWORK}"
        ))?;
        Self::with_containers(engines, OWN_NETWORK, None)
    }

    /// The hosts of `heddle init` and `heddle join`.
    pub fn with_heddle(network: &'static str, routing: Routing) -> Result<Self> {
        progress(&format!("docker: hosts with Heddle, network {network}"));
        let mut cluster = paths::unconfigured(None)?;
        for member in &cluster.members {
            prepare(&member.node)?;
            disable_bridge_netfilter(&member.node)?;
        }
        let (config, path) = match routing {
            Routing::Auto => ("", "direct+vxlan"),
            Routing::Vxlan => ("routing = \"vxlan\"", "vxlan"),
        };
        paths::initialise(&mut cluster, "", config)?;
        paths::wait_for_path(&cluster, path)?;
        let mut engines = Vec::new();
        for member in &cluster.members {
            let mut engine = Docker::new(&member.node, Release::Current)?;
            engine.start_driver(PROGRAM)?;
            let engine = start_engine(engine)?;
            engine.wait_for_network()?;
            if network != DEFAULT_NETWORK {
                engine.run(&format!(
                    "network create -d heddle --ipam-driver heddle {network}"
                ))?;
            }
            engines.push(engine);
        }
        let hosts = Self::with_containers(engines, network, Some(cluster))?;
        let members = hosts.cluster.iter().flat_map(|cluster| &cluster.members);
        for (member, containers) in members.zip([2, 1]) {
            paths::wait_for_fast_path(member, containers)?;
        }
        Ok(hosts)
    }

    fn with_containers(
        engines: Vec<Docker>,
        network: &'static str,
        cluster: Option<Cluster>,
    ) -> Result<Self> {
        for (engine, names) in engines.iter().zip([&["client", "near"][..], &["far"]]) {
            for name in names {
                engine.run(&format!(
                    "run --detach --name {name} --network {network} {IMAGE} sleep 86400"
                ))?;
            }
        }
        Ok(Self {
            engines,
            network,
            cluster,
        })
    }

    pub fn first_engine(&self) -> &Docker {
        &self.engines[0]
    }

    /// The path from the client to a server's address, once the server answers there.
    pub fn path(&self, name: &'static str, way: &Way, family: IpFamily) -> Result<TestPath> {
        let (host, server) = if way.destination == Destination::SameNode {
            (0, "near")
        } else {
            (1, "far")
        };
        let engine = self.engines.get(host).context("there is only one host")?;
        let field = family.choose("IPAddress", "GlobalIPv6Address");
        let template = format!("{{{{.NetworkSettings.Networks.{}.{field}}}}}", self.network);
        let address = engine.run(&format!("inspect --format {template} {server}"))?;
        let path = TestPath {
            name,
            from: self.engines[0].network_of("client")?,
            to: engine.network_of(server)?,
            address: address
                .parse()
                .with_context(|| format!("{name}: {field}"))?,
            service: None,
        };
        wait::until(wait::TIMEOUT, "an echo", || ping(&path.from, path.address)).context(name)?;
        Ok(path)
    }
}

/// Removes IPv6 from the uplink, and sets the forwarding policy that Docker gives a host that did
/// not forward packets before.
fn prepare(node: &Node) -> Result {
    let script = "ip -6 route flush default
                  ip -6 address flush dev eth0 scope global
                  iptables -P FORWARD DROP
                  ip6tables -P FORWARD DROP";
    sh(node.space(), script).map(drop)
}

/// By default, Docker 28 loads br_netfilter only for Swarm.
fn disable_bridge_netfilter(node: &Node) -> Result {
    let script =
        "sysctl -qw net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0";
    sh(node.space(), script).map(drop)
}

/// Starts dockerd, and imports the image.
fn start_engine(mut engine: Docker) -> Result<Docker> {
    engine.start(&[])?;
    wait::until(wait::TIMEOUT, "dockerd", || engine.run("version"))
        .with_context(|| engine.logs())?;
    engine.import_image()?;
    Ok(engine)
}
