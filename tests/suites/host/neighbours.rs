//! The rules, routes and packets of other programs keep their effect.
use std::net::UdpSocket;

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::Cluster;
use lab::probe::{TcpEcho, UdpEcho, exchange, ping};
use lab::resolved::Resolved;
use lab::{Result, wait};

use super::{single_node, single_node_with_names, start};

/// A query for the root with the reserved bit, as dockerd forwards it.
const MARKED_QUERY: [u8; 17] = [0, 1, 1, 0x40, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 1];
/// OpenVPN's first packet, whose random session id has that bit.
const HANDSHAKE: [u8; 14] = [
    0x38, 0x11, 0x22, 0x40, 0x44, 0x55, 0x66, 0x77, 0x88, 0, 0, 0, 0, 0,
];

/// Of two NAT chains with the same priority, the younger one would be first.
pub fn source_nat_of_the_administrator_wins() -> Result {
    let mut cluster = single_node("")?;
    let rule =
        "iptables -t nat -A POSTROUTING -s 10.32.1.0/24 -o eth0 -j SNAT --to-source 192.0.1.51";
    sh(cluster.members[0].node.space(), rule)?;
    start(&mut cluster)?;
    sh(
        cluster.members[0].node.space(),
        "ip address add 192.0.1.51/32 dev eth0",
    )?;
    let placed = cluster.members[0].add_pod("web")?;
    let server = TcpEcho::start(cluster.fabric.space(), "192.0.2.1:9000".parse()?)?;
    let seen = exchange(placed.pod.space(), server.address(), b"x")?.seen;
    assert_eq!(seen.ip().to_string(), "192.0.1.51");
    Ok(())
}

/// Whether the echo server on port 53 answers, and not the daemon.
fn reaches_server(socket: &UdpSocket, datagram: &[u8]) -> Result<bool> {
    socket.set_read_timeout(Some(wait::TIMEOUT))?;
    socket.send_to(datagram, "192.0.2.1:53")?;
    let mut reply = [0; 512];
    let length = socket.recv(&mut reply)?;
    Ok(reply[..length] == *datagram)
}

pub fn only_queries_of_docker_are_redirected() -> Result {
    let mut cluster = single_node_with_names()?;
    let node = cluster.members[0].node.space().clone();
    sh(
        &node,
        "rm -f /etc/resolv.conf; echo nameserver 127.0.0.1 >/etc/resolv.conf",
    )?;
    start(&mut cluster)?;
    cluster.members[0].add_pod("web")?;
    let _server = UdpEcho::start(cluster.fabric.space(), "192.0.2.1:53".parse()?)?;
    wait::until(wait::TIMEOUT, "the table", || {
        sh(&node, "nft list table inet heddle_dns")
    })?;
    let new_socket = || node.run(|| UdpSocket::bind("0.0.0.0:0"));
    assert!(
        reaches_server(&new_socket()?, &MARKED_QUERY)?,
        "the host has no Docker"
    );
    sh(&node, "mkdir /run/docker")?;
    wait::until(wait::TIMEOUT, "the redirection", || {
        ensure!(
            !reaches_server(&new_socket()?, &MARKED_QUERY)?,
            "the server has answered"
        );
        Ok(())
    })?;

    // The kernel may give dockerd the port of another program's recent query, and the reverse.
    let socket = new_socket()?;
    assert!(reaches_server(&socket, &HANDSHAKE)?);
    assert!(!reaches_server(&socket, &MARKED_QUERY)?);
    let socket = new_socket()?;
    assert!(!reaches_server(&socket, &MARKED_QUERY)?);
    assert!(reaches_server(&socket, &HANDSHAKE)?);
    Ok(())
}

pub fn routing_rule_of_a_vpn_does_not_take_the_cluster() -> Result {
    let mut cluster = Cluster::fixed("")?;
    let pods = cluster.pods()?;
    let node = cluster.members[0].node.space().clone();
    let own_rules =
        || sh(&node, "ip rule; ip -6 rule").map(|rules| rules.matches("proto 176").count());
    let wait_for_rules = |count: usize| {
        wait::until(wait::TIMEOUT, "the routing rules", || {
            ensure!(
                own_rules()? == count,
                "{}",
                sh(&node, "ip rule; ip -6 rule")?
            );
            Ok(())
        })
    };
    assert_eq!(own_rules()?, 0);
    // As an exit node of Tailscale, with access to the LAN.
    sh(
        &node,
        "ip link add vpn0 up type veth peer name far; ip link set far up
        ip route add throw 192.0.0.0/16 table 52; ip route add throw fd00::/16 table 52
        for ip in 'ip -4' 'ip -6'; do $ip route add default dev vpn0 table 52; $ip rule add priority 5270 lookup 52; done",
    )?;
    wait_for_rules(2)?;
    for address in pods.iter().flat_map(|pod| &pod.addresses) {
        wait::until(wait::TIMEOUT, "a pod", || {
            ping(pods[0].pod.space(), *address)
        })?;
    }

    // A rule that names a node's range is the administrator's intention.
    sh(&node, "ip rule add priority 100 to 10.32.3.0/24 lookup 52")?;
    for command in [
        "doctor".to_owned(),
        format!("trace node {}", pods[2].addresses[0]),
    ] {
        let output = cluster.members[0]
            .heddle(&format!("{command} -o wide"))
            .output()?;
        let is_named = output
            .stdout
            .contains("routing rule 100 with the route 0.0.0.0/0 in table 52");
        ensure!(is_named && !output.status.success(), "{output:?}");
    }

    // For a subnet route to the whole cluster, a single command covers all nodes.
    sh(
        &node,
        "ip route add 10.32.0.0/16 dev vpn0 table 53; ip rule add priority 90 lookup 53",
    )?;
    let findings = cluster.members[0].heddle("doctor --json").output()?.stdout;
    let remedy = "ip rule add to 10.32.0.0/16 lookup main priority 89";
    ensure!(findings.contains(remedy), "{findings}");
    sh(&node, "ip rule delete priority 90")?;

    sh(&node, "ip -6 rule delete priority 5270")?;
    wait_for_rules(1)?;
    cluster.members[0].delete_pod(&pods[0].pod)?;
    cluster.members[0].stop(false)?;
    cluster.members[0].heddle("cleanup").ok()?;
    wait_for_rules(0)
}

/// The bridge is first missing, then in the operational state UNKNOWN, and then without a carrier.
pub fn resolved_knows_the_zone_with_and_without_containers() -> Result {
    let mut cluster = single_node_with_names()?;
    let resolved = Resolved::start(&cluster.members[0].node, "192.0.1.1")?;
    start(&mut cluster)?;
    let member = &mut cluster.members[0];
    let expect_answer = |name: &str, link: &str| {
        wait::until(wait::TIMEOUT, link, || {
            let servers = resolved.control(&format!("dns {link}"))?;
            ensure!(servers.contains("10.32."), "{servers}");
            resolved
                .control(&format!("query --cache=no {name}.heddle.internal"))
                .map(drop)
        })
    };
    expect_answer("hosts", "vethdns.heddle")?;
    let web = member.add_pod_with_args("web", "IgnoreUnknown=1;K8S_POD_NAME=web")?;
    expect_answer("web", "cbr0")?;
    member.delete_pod(&web.pod)?;
    expect_answer("hosts", "vethdns.heddle")?;
    member.stop(false)?;
    member.heddle("cleanup").ok()?;
    let links = sh(member.node.space(), "ip link show")?;
    ensure!(!links.contains("vethdns.heddle"), "{links}");
    Ok(())
}
