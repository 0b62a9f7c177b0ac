//! Tests the encryption of traffic between a pod and another node's own address, and of connections
//! that a node forwards.
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, gossip_config};
use lab::probe::{Capture, TcpEcho, echo_byte, exchange, open_echo, ping};
use lab::{Result, wait};
use nix::sys::signal::Signal;
use node_api::names::{NODE_TABLE, TUNNEL};

use super::services::{NODE_PORT, PORT, SERVICES, rules};

const N1: [&str; 2] = ["192.0.1.11", "fd00:1::11"];
const N2: [&str; 2] = ["192.0.1.12", "fd00:1::12"];
const TRUSTING: &str = r#"trusted_networks = ["0.0.0.0/0", "::/0"]"#;
const EXPOSED: &str = "trusted_networks = []";
const TIMEOUT: Duration = Duration::from_secs(30);

/// n1 masquerades traffic to the nodes' addresses, and n2 does not. Both have firewalld's reverse
/// path filter.
pub fn pods_reach_nodes_through_the_tunnel() -> Result {
    let mut cluster = start(|name| match name {
        "n2" => format!("{EXPOSED}\nmasquerade_exclude = [\"192.0.1.0/24\", \"fd00:1::/64\"]"),
        _ => EXPOSED.to_owned(),
    })?;
    let pods = cluster.pods()?;
    for member in &cluster.members {
        sh(
            member.node.space(),
            "nft 'table inet strict { chain check { type filter hook prerouting priority 10; \
             meta l4proto tcp fib saddr . mark . iif oif missing drop; }; }'",
        )?;
    }
    let capture = Capture::start(cluster.fabric.space(), None)?;
    for (pod, node, addresses) in [(&pods[0], 1, N2), (&pods[1], 0, N1)] {
        for (address, own) in addresses.into_iter().zip(&pod.addresses) {
            let address = SocketAddr::new(address.parse()?, 0);
            let server = TcpEcho::start(cluster.members[node].node.space(), address)?;
            let seen = exchange(pod.pod.space(), server.address(), &[0; 10_000])?.seen;
            ensure!(seen.ip() == *own, "{address} saw {seen}");
        }
    }
    let packets = capture.stop()?;
    let readable = packets.iter().find(|packet| packet.protocol == "tcp");
    ensure!(readable.is_none(), "{readable:?}");

    let trace = format!("trace {} {}", pods[0].addresses[0], N2[0]);
    let trace = cluster.members[0].heddle(&trace).ok()?;
    ensure!(trace.contains(TUNNEL), "{trace}");

    // The daemon restores a deleted routing rule.
    let (node, pod) = (cluster.members[0].node.space().clone(), pods[0].pod.space());
    let delete_rules =
        format!("for ip in -4 -6; do ip $ip rule delete iif cbr0 table {NODE_TABLE}; done");
    sh(&node, &delete_rules)?;
    for address in N2 {
        wait::until(TIMEOUT, address, || ping(pod, address.parse()?))?;
    }

    cluster.members[0].stop(true)?;
    let capture = Capture::start(cluster.fabric.space(), None)?;
    let restore_rules = delete_rules.replace("delete", "add fwmark 0x1000");
    for fault in [
        delete_rules,
        format!("{restore_rules}; ip link delete {TUNNEL}"),
    ] {
        sh(&node, &fault)?;
        for address in N2 {
            ensure!(ping(pod, address.parse()?).is_err(), "{fault}: {address}");
        }
    }
    let addresses: [IpAddr; 2] = [pods[0].addresses[0], pods[0].addresses[1]];
    let packets = capture.stop()?;
    let leaked = packets.iter().find(|packet| {
        packet
            .ips
            .is_some_and(|(from, _)| addresses.contains(&from))
    });
    ensure!(leaked.is_none(), "{leaked:?}");
    Ok(())
}

pub fn connections_survive_the_end_of_a_direct_path() -> Result {
    expect_survival(1, "n3")
}

pub fn connections_survive_the_end_of_vxlan() -> Result {
    expect_survival(2, "n2")
}

/// Opens connections through n1 to a pod on the node `target`, and checks that they survive when
/// the path between the two nodes switches from plain to WireGuard and back. The node named
/// `exposed` trusts no network, so n1 runs WireGuard from the start.
fn expect_survival(target: usize, exposed: &str) -> Result {
    let cluster = start(|name| if name == exposed { EXPOSED } else { TRUSTING }.to_owned())?;
    let pods = cluster.pods()?;
    let (n1, peer) = (&cluster.members[0], &cluster.members[target]);
    let node = n1.node.space();
    let mut servers = Vec::new();
    let mut connections = Vec::new();
    for (position, (family, service)) in SERVICES.into_iter().enumerate() {
        let address = SocketAddr::new(pods[target].addresses[position], 0);
        let server = TcpEcho::start(pods[target].pod.space(), address)?;
        sh(node, &rules(family, service, server.address()))?;
        let node_port = SocketAddr::new(N1[position].parse()?, NODE_PORT);
        for (client, to) in [
            (cluster.fabric.space(), node_port),
            (node, SocketAddr::new(service.parse()?, PORT)),
            (node, server.address()),
        ] {
            connections.push((to, open_echo(client, to)?));
        }
        servers.push(server);
    }
    for (from, to) in [(TRUSTING, EXPOSED), (EXPOSED, TRUSTING)] {
        peer.node.run(|| -> Result {
            let file = "/etc/heddle/heddle.toml";
            Ok(fs::write(
                file,
                fs::read_to_string(file)?.replace(from, to),
            )?)
        })?;
        peer.running()?.signal(Signal::SIGHUP)?;
        for (one, other) in [(n1, peer), (peer, n1)] {
            wait_for_handover(one, other, to == EXPOSED)?;
        }
        for (address, connection) in &connections {
            echo_byte(connection).with_context(|| format!("{address} with {to}"))?;
        }
    }
    Ok(())
}

/// Waits until `member` uses the expected path to `peer`, and accepts plain packets from it only if
/// that path is unencrypted.
fn wait_for_handover(member: &Member, peer: &Member, is_encrypted: bool) -> Result {
    let name = peer.node.name();
    wait::until(TIMEOUT, "the end of the handover", || {
        let status = member.status()?;
        let found = &status["peers"][name];
        ensure!((found["path"] == "wireguard") == is_encrypted, "{found}");
        let address = found["endpoint"].as_str().context("no endpoint")?;
        let plain = sh(member.node.space(), "nft list set inet heddle peers4")?;
        ensure!(plain.contains(address) != is_encrypted, "{plain}");
        Ok(())
    })
}

/// Starts three nodes and waits until they are ready. `settings` maps a node's name to its
/// settings.
fn start(settings: impl Fn(&str) -> String) -> Result<Cluster> {
    let mut cluster = Cluster::with(|name, _| gossip_config(&[N1[0]], &settings(name)))?;
    cluster.start()?;
    cluster.ready()?;
    Ok(cluster)
}
