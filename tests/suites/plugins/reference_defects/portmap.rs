//! Defects of the reference `portmap` 1.x, with both backends.
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::Context;
use lab::inspect::{conntrack, ruleset, sh};
use lab::probe::{TcpEcho, exchange};
use lab::{Case, Need, Result, Space, conf};
use serde_json::{Value, json};

use crate::plugins::reference_defects::{Testbed, defects};

pub fn cases() -> Vec<Case> {
    defects!(
        "portmap",
        Need::Reference("portmap"),
        [
            invalid_port_is_named_in_the_error,
            unknown_protocol_is_rejected_with_the_valid_ones,
            port_in_use_is_rejected,
            del_without_port_mappings_removes_all_rules,
            check_detects_missing_masquerade_rules,
            pods_cannot_reach_the_loopback_address_of_the_host,
            add_keeps_unrelated_udp_flows,
            del_ends_udp_flows_to_the_pod,
        ]
    )
}

pub fn cases_of_nftables() -> Vec<Case> {
    defects!(
        "portmap",
        Need::ReferenceNftables,
        [
            del_with_another_backend_removes_all_rules,
            del_keeps_the_rules_of_another_network,
            conditions_apply_to_their_network_only,
            check_detects_changed_rules,
            add_without_ports_starts_no_process,
        ]
    )
}

fn portmap(ports: Value, changes: Value) -> Value {
    let plain = json!({"name": "lab", "type": "portmap", "backend": "iptables", "runtimeConfig": {"portMappings": ports}});
    conf::with(plain, changes)
}

fn tcp(port: u16, changes: Value) -> Value {
    portmap(
        json!([{"hostPort": port, "containerPort": 80, "protocol": "tcp"}]),
        changes,
    )
}

fn reaches(from: &Space, ip: &str, port: u16) -> Result<bool> {
    Ok(exchange(from, SocketAddr::new(ip.parse()?, port), b"hello").is_ok())
}

/// The reference plugin passes 70000 on to iptables, and returns its message with code 999.
fn invalid_port_is_named_in_the_error(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    let ports = json!([{"hostPort": 70000, "containerPort": 80, "protocol": "tcp"}]);
    let (code, message) = testbed
        .send("ADD", &portmap(ports, json!({})), &pod)?
        .failure()?;
    Ok(code == 7 && message.contains("hostPort 70000"))
}

fn unknown_protocol_is_rejected_with_the_valid_ones(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    let ports = json!([{"hostPort": 8080, "containerPort": 80, "protocol": "Xtp"}]);
    let (code, message) = testbed
        .send("ADD", &portmap(ports, json!({})), &pod)?
        .failure()?;
    Ok(code == 7 && message.contains("tcp, udp or sctp"))
}

/// The reference plugin accepts the port, and connections reach the first pod, although its
/// documentation says the last one.
fn port_in_use_is_rejected(testbed: &Testbed) -> Result<bool> {
    let (one, two) = (testbed.chain.attach("one")?, testbed.chain.attach("two")?);
    let conf = tcp(8080, json!({}));
    testbed.done("ADD", &conf, &one)?;
    let reply = testbed.send("ADD", &conf, &two)?;
    if reply.is_success() {
        let _server = two.serve(80)?;
        return reaches(testbed.chain.world.space(), "192.0.2.1", 8080);
    }
    let (code, message) = reply.failure()?;
    Ok(code == 7 && message.contains("container one"))
}

fn del_without_port_mappings_removes_all_rules(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    testbed.done("ADD", &tcp(8080, json!({})), &pod)?;
    testbed.done("DEL", &portmap(json!([]), json!({})), &pod)?;
    Ok(!testbed.has_rule("10.88.0.")?)
}

/// CHECK of the reference plugin ignores the chains that mark and masquerade; release 1.1 also
/// fails for any pod with one address family.
fn check_detects_missing_masquerade_rules(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.attach_v4("pod")?;
    let conf = tcp(8080, json!({}));
    testbed.done("ADD", &conf, &pod)?;
    if !testbed.send("CHECK", &conf, &pod)?.is_success() {
        return Ok(false);
    }
    sh(
        testbed.chain.node.space(),
        "iptables -t nat -F CNI-HOSTPORT-MASQ 2>/dev/null || nft flush chain inet heddle_cni hostports_masquerade",
    )?;
    Ok(!testbed.send("CHECK", &conf, &pod)?.is_success())
}

/// `route_localnet` lets a pod reach services on the host's 127.0.0.1 unless a rule prevents it.
fn pods_cannot_reach_the_loopback_address_of_the_host(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    testbed.done("ADD", &tcp(8080, json!({})), &pod)?;
    let node = testbed.chain.node.space();
    let _loopback_only = TcpEcho::start(node, "127.0.0.1:7777".parse()?)?;
    sh(
        pod.pod.space(),
        "ip link set lo up; ip address delete 127.0.0.1/8 dev lo\n\
         ip route add 127.0.0.1/32 via 10.88.0.1; echo 1 > /proc/sys/net/ipv4/conf/all/route_localnet\n\
         ip route delete local 127.0.0.0/8 dev lo table local 2>/dev/null || true",
    )?;
    Ok(!reaches(pod.pod.space(), "127.0.0.1", 7777)?)
}

/// A UDP client whose flows the kernel tracks.
struct UdpClient {
    socket: UdpSocket,
}

impl UdpClient {
    fn new(testbed: &Testbed, from: &Space, port: u16) -> Result<UdpClient> {
        sh(
            testbed.chain.node.space(),
            "nft 'add table inet x; add chain inet x c { type filter hook prerouting priority 0; }; add rule inet x c ct state new counter'",
        )?;
        let socket = from.run(|| UdpSocket::bind(("0.0.0.0", port)))?;
        socket.set_read_timeout(Some(Duration::from_millis(300)))?;
        Ok(UdpClient { socket })
    }

    fn send(&self, to: &str) -> Result {
        self.socket
            .send_to(b"hello", to)
            .context("sending")
            .map(drop)
    }

    fn tracked(testbed: &Testbed, part: &str) -> Result<bool> {
        Ok(conntrack(testbed.chain.node.space())?.contains(part))
    }
}

fn udp(port: u16) -> Value {
    portmap(
        json!([{"hostPort": port, "containerPort": 53, "protocol": "udp"}]),
        json!({}),
    )
}

/// The flow is forwarded by the node to the same port number of another host.
fn add_keeps_unrelated_udp_flows(testbed: &Testbed) -> Result<bool> {
    let (pod, other) = (testbed.chain.attach("pod")?, testbed.chain.attach("other")?);
    let client = UdpClient::new(testbed, other.pod.space(), 5555)?;
    client.send("192.0.2.2:5353")?;
    let is_tracked = || UdpClient::tracked(testbed, "dst=192.0.2.2 sport=5555 dport=5353");
    anyhow::ensure!(is_tracked()?, "the flow is not tracked");
    testbed.done("ADD", &udp(5353), &pod)?;
    is_tracked()
}

fn del_ends_udp_flows_to_the_pod(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    let client = UdpClient::new(testbed, testbed.chain.world.space(), 5556)?;
    testbed.done("ADD", &udp(5353), &pod)?;
    client.send("192.0.2.1:5353")?;
    let is_tracked =
        || UdpClient::tracked(testbed, &format!("src={} dst=192.0.2.2", pod.address(0)?));
    anyhow::ensure!(is_tracked()?, "the flow is not tracked");
    testbed.done("DEL", &udp(5353), &pod)?;
    Ok(!is_tracked()?)
}

fn nftables() -> Value {
    json!({"backend": "nftables"})
}

/// The reference plugin leaves the rules of the other backend.
fn del_with_another_backend_removes_all_rules(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    testbed.done("ADD", &tcp(8080, json!({"backend": "iptables"})), &pod)?;
    testbed.done("DEL", &tcp(8080, nftables()), &pod)?;
    Ok(!testbed.has_rule("8080")?)
}

/// The reference plugin gives the rules of all networks of a container the same comment.
fn del_keeps_the_rules_of_another_network(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    let of = |network: &str, port| tcp(port, json!({"backend": "nftables", "name": network}));
    testbed.done("ADD", &of("one", 8081), &pod)?;
    testbed.done("ADD", &of("two", 8082), &pod)?;
    testbed.done("DEL", &of("two", 8082), &pod)?;
    testbed.has_rule("8081")
}

/// The reference plugin has one rule for the conditions of all networks, and every ADD replaces it.
fn conditions_apply_to_their_network_only(testbed: &Testbed) -> Result<bool> {
    let (one, two) = (testbed.chain.attach("one")?, testbed.chain.attach("two")?);
    let of = |network: &str, port, conditions: Value| {
        tcp(
            port,
            json!({"backend": "nftables", "name": network, "conditionsV4": conditions}),
        )
    };
    let _server = one.serve(80)?;
    testbed.done("ADD", &of("one", 8081, json!([])), &one)?;
    testbed.done(
        "ADD",
        &of("two", 8082, json!(["ip", "saddr", "10.1.1.1"])),
        &two,
    )?;
    reaches(testbed.chain.world.space(), "192.0.2.1", 8081)
}

/// CHECK of the reference plugin compares only the number of rules.
fn check_detects_changed_rules(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    let conf = tcp(8080, nftables());
    testbed.done("ADD", &conf, &pod)?;
    testbed.done("CHECK", &conf, &pod)?;
    let node = testbed.chain.node.space();
    let changed = ruleset(node)?.replace("10.88.0.", "10.88.9.");
    let mut nft = node.command("nft");
    nft.args(["-f", "-"])
        .stdin(format!("flush ruleset\n{changed}"))
        .ok()?;
    Ok(!testbed.send("CHECK", &conf, &pod)?.is_success())
}

/// The reference plugin runs programs to detect the available backend.
fn add_without_ports_starts_no_process(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    let conf = portmap(json!([]), json!({"backend": null}));
    let reply = testbed.call("ADD", &conf, &pod).traced().send()?;
    reply.done()?;
    Ok(reply.trace.programs() == 0)
}
