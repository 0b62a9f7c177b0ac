//! The host forwards no more than it would without Heddle, and no less after the removal.
use anyhow::{Context, ensure};
use lab::failure::{Failure, ensure_fails};
use lab::inspect::sh;
use lab::overlay::Cluster;
use lab::probe::{TcpEcho, exchange, ping};
use lab::{Pod, Result, wait};

use super::{publishing_pod, single_node, start};

/// A server in the host's second network, and the switch by which another program enables
/// forwarding for its family.
const INNER: [(&str, &str); 2] = [
    ("172.31.0.2", "net.ipv4.ip_forward"),
    ("fd31::2", "net.ipv6.conf.all.forwarding"),
];
const SWITCHES: &str = "sysctl -n net.ipv4.ip_forward net.ipv6.conf.default.forwarding";

/// A node that does not forward, with a second network to which its neighbours have a route.
fn node_with_second_network() -> Result<(Cluster, Pod)> {
    let cluster = single_node("")?;
    let node = &cluster.members[0].node;
    let inner = node.pod("inner")?;
    sh(
        node.space(),
        "sysctl -qw net.ipv4.ip_forward=0 net.ipv6.conf.all.forwarding=0
        ip link add eth1 up type veth peer name eth0 netns inner
        ip address add 172.31.0.1/24 dev eth1; ip address add fd31::1/64 dev eth1 nodad",
    )?;
    sh(
        inner.space(),
        "ip link set eth0 up; ip address add 172.31.0.2/24 dev eth0; ip address add fd31::2/64 dev eth0 nodad
        ip route add default via 172.31.0.1; ip route add default via fd31::1",
    )?;
    sh(
        cluster.fabric.space(),
        "ip route add 172.31.0.0/24 via 192.0.1.11; ip route add fd31::/64 via fd00:1::11",
    )?;
    Ok((cluster, inner))
}

pub fn lan_traffic_is_not_forwarded_until_another_program_enables_forwarding() -> Result {
    let (mut cluster, inner) = node_with_second_network()?;
    start(&mut cluster)?;
    let (node, neighbour) = (cluster.members[0].node.space(), cluster.fabric.space());
    let web = publishing_pod(&cluster.members[0], "web", 8080)?;
    let _server = TcpEcho::start(web.pod.space(), "[::]:80".parse()?)?;
    assert_eq!(
        sh(node, SWITCHES)?,
        "0\n0\n",
        "Docker would not set the policy DROP"
    );
    for host in ["172.31.0.1:8080", "[fd31::1]:8080"] {
        wait::until(wait::TIMEOUT, host, || {
            exchange(inner.space(), host.parse()?, b"x")
        })?;
    }
    for (server, switch) in INNER {
        let server = server.parse()?;
        ping(web.pod.space(), server).context("from a container")?;
        ensure_fails(ping(neighbour, server), Failure::TimedOut)?;
        sh(node, &format!("sysctl -qw {switch}=1"))?;
        wait::until(wait::TIMEOUT, switch, || ping(neighbour, server))?;
    }
    wait::until(wait::TIMEOUT, "the removal of the table", || {
        sh(node, "! nft list table inet heddle_forwarding")
    })?;
    cluster.members[0].heddle("doctor").ok().map(drop)
}

pub fn guests_of_a_bridge_reach_each_other_but_are_not_routed() -> Result {
    let (mut cluster, inner) = node_with_second_network()?;
    let node = &cluster.members[0].node;
    let guest = node.pod("guest")?;
    sh(
        node.space(),
        "ip link add br0 up type bridge nf_call_iptables 1 nf_call_ip6tables 1
        ip address flush dev eth1; ip link set eth1 master br0
        ip link add vnet0 up master br0 type veth peer name eth0 netns guest
        ip address add 172.31.0.1/24 dev br0; ip address add fd31::1/64 dev br0 nodad",
    )?;
    sh(
        guest.space(),
        "ip link set eth0 up; ip address add 172.31.0.3/24 dev eth0; ip address add fd31::3/64 dev eth0 nodad",
    )?;
    start(&mut cluster)?;
    for ((server, _), router) in INNER.into_iter().zip(["192.0.1.1", "fd00:1::1"]) {
        wait::until(wait::TIMEOUT, server, || {
            ping(guest.space(), server.parse()?)
        })?;
        ensure_fails(ping(inner.space(), router.parse()?), Failure::TimedOut)?;
    }
    Ok(())
}

pub fn removal_keeps_what_others_rely_on() -> Result {
    let (mut cluster, _inner) = node_with_second_network()?;
    let node = cluster.members[0].node.space().clone();
    let settings = || {
        sh(
            &node,
            "sysctl net.ipv4.conf net.ipv6.conf 2>&1 | grep '\\.forwarding\\|accept_ra ' | sort",
        )
    };
    let mut install_and_remove = |meanwhile: &str| -> Result {
        start(&mut cluster)?;
        sh(&node, meanwhile)?;
        cluster.members[0].stop(false)?;
        cluster.members[0].heddle("cleanup").ok().map(drop)
    };
    sh(
        &node,
        "ip link add br0 up type bridge; ip address add fd77::1/64 dev br0 nodad",
    )?;
    let before = settings()?;
    install_and_remove("true")?;
    assert_eq!(settings()?, before);

    // As netavark does: it writes only the values that differ.
    install_and_remove(
        "ip link add podman0 type bridge; ip address add fd88::1/64 dev podman0; sysctl -qw net.ipv4.ip_forward=1",
    )?;
    for (server, _) in INNER {
        wait::until(wait::TIMEOUT, server, || {
            ping(cluster.fabric.space(), server.parse()?)
        })?;
    }
    let kept = settings()?;
    ensure!(
        kept.contains("net.ipv6.conf.eth0.accept_ra = 2"),
        "the default route would expire: {kept}"
    );
    Ok(())
}
