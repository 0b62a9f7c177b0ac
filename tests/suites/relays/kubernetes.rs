//! Kubernetes Nodes behind NAT, under a control plane with public addresses. The API server is a
//! fake one, and a listener stands in for kubelet.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::kubernetes::{ApiResponse, FakeApiServer, FakeObjects, new_node};
use lab::nat::{Nat, Site};
use lab::overlay::{Internet, Member, wait_for_route};
use lab::probe::{Capture, TcpEcho, exchange};
use lab::releases::{PREVIOUS, Programs};
use lab::{Fabric, Result, Trust, wait};
use serde_json::json;

use super::{Traffic, expect_output, lose_tunnels, untrusted_internet};
use crate::anywhere::expect_connectivity;
use crate::encryption::expect_encrypted;

const API: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 1, 1)), 8000);
const KUBELET_PORT: u16 = 10250;

struct Cluster {
    internet: Internet,
    api: FakeApiServer,
}

impl Cluster {
    fn new() -> Result<Self> {
        let internet = untrusted_internet()?;
        let (nodes, objects) = (BTreeMap::new(), FakeObjects::default());
        let api = FakeApiServer::start_with(internet.fabric.space(), API, nodes, &objects)?;
        Ok(Self { internet, api })
    }

    /// A control-plane Node at 192.0.1.`number`.
    fn server(&self, name: &str, number: u8) -> Result<Member> {
        let (_, mut node) = new_node(name, &format!("192.0.1.{number}"), number);
        node["metadata"]["labels"] = json!({"node-role.kubernetes.io/control-plane": ""});
        self.api.update_nodes(vec![(name.to_owned(), node)]);
        member(&self.internet.fabric, name, number)
    }

    /// A worker at 192.168.1.`number`.
    fn worker(&self, name: &str, site: &Site, number: u8) -> Result<Member> {
        let node = new_node(name, &format!("192.168.1.{number}"), number);
        self.api.update_nodes(vec![node]);
        member(&site.fabric, name, number)
    }
}

fn member(fabric: &Fabric, name: &str, number: u8) -> Result<Member> {
    let config = "membership = \"kubernetes\"\nkubeconfig = \"/etc/heddle/kubeconfig\"";
    let member = Member::new(fabric, name, 1, number, config)?;
    member.node.space().set_trust(Trust::AsConfigured);
    let kubeconfig = FakeApiServer::kubeconfig(API);
    member
        .node
        .run(|| fs::write("/etc/heddle/kubeconfig", kubeconfig))?;
    Ok(member)
}

pub fn homes_stay_connected_and_unreadable_through_failures() -> Result {
    let cluster = Cluster::new()?;
    let internet = &cluster.internet.fabric;
    let home = Site::new(internet, 10, Nat::Preserving)?;
    let flat = Site::new(internet, 20, Nat::Random)?;
    let mut captures = Vec::new();
    for space in [internet.space(), home.router(), flat.router()] {
        captures.push(Capture::start(space, None)?);
    }
    let mut servers = [cluster.server("s1", 11)?, cluster.server("s2", 12)?];
    let mut a = cluster.worker("a", &home, 21)?;
    for member in servers.iter_mut().chain([&mut a]) {
        member.start()?;
    }
    for member in servers.iter().chain([&a]) {
        member.wait_ready(2)?;
    }

    let mut traffic = Traffic::start(&servers[0], &a)?;
    let mut b = cluster.worker("b", &flat, 22)?;
    b.start()?;
    let relay = wait_for_route(&a, &b, &["s1", "s2"])?;
    traffic.expect_no_loss("a node's arrival")?;
    drop(traffic);
    expect_connectivity(&[&servers[0], &servers[1], &a, &b])?;
    expect_output(
        &a,
        "peers",
        &format!("b: through {relay}, because both nodes are behind NAT"),
    )?;
    let kubelet = TcpEcho::start(b.node.space(), ([192, 168, 1, 22], KUBELET_PORT).into())?;
    let reach_kubelet = |from: &Member| {
        wait::until(wait::TIMEOUT * 2, "kubelet", || {
            exchange(from.node.space(), kubelet.address(), b"logs").map(drop)
        })
    };
    reach_kubelet(&servers[0])?;

    let mut traffic = Traffic::start(&a, &b)?;
    let (failed, other) = if relay == "s1" { (0, 1) } else { (1, 0) };
    internet.plugged(&servers[failed].node, false)?;
    wait_for_route(&a, &b, &[servers[other].node.name()])?;
    traffic.take_losses()?;

    // The kernel keeps the paths without the daemon.
    cluster.api.respond_with(ApiResponse::Status(503));
    b.stop(true)?;
    traffic.meter.wait_for_datagrams(20)?;
    traffic.expect_no_loss("the outage of the daemon and the API server")?;
    drop(traffic);

    // After a reboot, the node has only its cache.
    lose_tunnels(&b)?;
    sh(
        b.node.space(),
        "nft flush ruleset; ip route flush type unreachable; ip -6 route flush type unreachable",
    )?;
    b.start()?;
    reach_kubelet(&servers[other])?;
    reach_kubelet(&a)?;
    for capture in captures {
        expect_encrypted(capture, "the failures")?;
    }
    Ok(())
}

/// `b` has the region's label by mistake, so its path to `a` is plain and leads nowhere. Finally,
/// the relay's firewall stops the pair.
pub fn pair_without_a_plain_path_starts_to_encrypt_through_the_relay() -> Result {
    const REGION: &str = "topology.kubernetes.io/region";
    let cluster = Cluster::new()?;
    let internet = &cluster.internet.fabric;
    let cloud = Site::new(internet, 10, Nat::Random)?;
    let home = Site::new(internet, 20, Nat::Random)?;
    let mut members = [
        cluster.server("server", 11)?,
        cluster.worker("a", &cloud, 21)?,
        cluster.worker("b", &home, 22)?,
    ];
    let labelled = |name, address, number, labels| {
        let (name, mut node) = new_node(name, address, number);
        node["metadata"]["labels"] = labels;
        (name, node)
    };
    let of_server = json!({REGION: "cloud", "node-role.kubernetes.io/control-plane": ""});
    cluster.api.update_nodes(vec![
        labelled("server", "192.0.1.11", 11, of_server),
        labelled("a", "192.168.1.21", 21, json!({REGION: "cloud"})),
        labelled("b", "192.168.1.22", 22, json!({REGION: "cloud"})),
    ]);
    for member in &mut members {
        member.start()?;
    }
    let [server, a, b] = &members;
    for (own, peer) in [(a, "b"), (b, "a")] {
        own.wait_for("the plain path's failure", |status| {
            status["peers"][peer]["state"] == "unreachable"
        })?;
    }
    let hidden = labelled("b", "192.168.1.22", 22, json!({}));
    cluster.api.update_nodes(vec![hidden]);
    wait_for_route(a, b, &["server"])?;
    expect_connectivity(&[server, a, b])?;

    let firewall = "nft 'table inet lab {
        chain in { type filter hook input priority 0; ip6 saddr fd68::/16 drop; }
        chain through { type filter hook forward priority 0; ip6 daddr fd68::/16 drop; }
    }'";
    sh(server.node.space(), firewall)?;
    for opening in ["UDP port 7947 from", "forwarding from and to"] {
        expect_output(server, "doctor", &format!("{opening} fd68:6564::/32"))?;
    }
    Ok(())
}

pub fn workers_in_one_lan_are_upgraded_and_return_without_loss() -> Result {
    let (old, new) = (Programs::of_release(PREVIOUS)?, Programs::current()?);
    let cluster = Cluster::new()?;
    let home = Site::new(&cluster.internet.fabric, 10, Nat::Preserving)?;
    let mut members = [
        cluster.worker("a", &home, 21)?,
        cluster.server("server", 11)?,
        cluster.worker("b", &home, 22)?,
    ];
    for member in &mut members {
        old.install(member)?;
        member.start()?;
    }
    let wait_for_workers = |members: &[Member; 3], is_encrypted: bool| {
        for (own, peer) in [(&members[0], "b"), (&members[2], "a")] {
            own.wait_for("the path between the workers", |status| {
                let peer = &status["peers"][peer];
                peer["state"] == "established" && (peer["path"] == "wireguard") == is_encrypted
            })?;
        }
        anyhow::Ok(())
    };
    wait_for_workers(&members, false)?;
    let mut traffic = Traffic::start(&members[0], &members[2])?;
    for (programs, is_encrypted) in [(&new, true), (&old, false)] {
        for member in &mut members {
            programs.install(member)?;
            member.stop(false)?;
            member.start()?;
            member.wait_for("readiness", |status| status["ready"] == true)?;
            traffic.meter.wait_for_datagrams(200)?;
            let restart = format!("the restart of {}", member.node.name());
            traffic
                .expect_no_loss(&restart)
                .with_context(|| member.log())?;
        }
        wait_for_workers(&members, is_encrypted)?;
        traffic.expect_no_loss("the change of the path")?;
        let status = members[0].status()?;
        ensure!(status["peers"]["b"]["relay"].is_null(), "{status:#}");
    }
    Ok(())
}
