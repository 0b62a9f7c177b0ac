//! The guard `missing_rules`: while the tables are missing, nothing passes that they would refuse.
use std::net::{IpAddr, TcpStream};
use std::thread;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member};
use lab::probe::{Forbidden, TcpEcho, UdpEcho, echo_byte, exchange, open_echo, ping};
use lab::{Result, Space, wait};
use serde_json::json;

use super::reload::SAVE;
use super::{publishing_pod, single_node, start};
use crate::network_policy::attempt::{Outcome, exchange_datagram};
use crate::network_policy::testbed::{Testbed, policy};
use crate::networks::containers::Containers;

const FLUSH: &str = "nft flush ruleset";
const FILTER: &str = "0x68656467";
/// The addresses of the lab's router in the first node's LAN.
const ROUTER: [&str; 2] = ["192.0.1.1", "fd00:1::1"];

/// Whether the node has any part of the guard.
fn has_guard(node: &Space) -> Result<bool> {
    let objects = sh(
        node,
        "nft list tables; ip link; for link in $(ls /sys/class/net); do
        tc filter show dev $link ingress; tc filter show dev $link egress; done",
    )?;
    Ok(["heddle_gate", "heddle-gate", FILTER]
        .iter()
        .any(|part| objects.contains(part)))
}

/// Waits until all ports have the filters. The bridge gets its programs first.
fn wait_for_guard(node: &Space) -> Result {
    let script = format!(
        "for link in $(ls /sys/class/net/cbr0/brif); do
        tc filter show dev $link egress | grep -q {FILTER} || exit 1; done"
    );
    wait::until(wait::TIMEOUT, "the guard's filters", || {
        sh(node, &script).map(drop)
    })
}

/// Flushes the ruleset, and waits until the connections work again.
fn flush_repeatedly(node: &Space, connections: &[TcpStream]) -> Result {
    for _ in 0..5 {
        sh(node, FLUSH)?;
        connections.iter().try_for_each(echo_byte)?;
        wait::until(wait::TIMEOUT, "the open gate", || {
            sh(node, "nft list map bridge heddle_gate open")
        })?;
    }
    Ok(())
}

pub fn flush_opens_nothing_on_a_host() -> Result {
    let mut cluster = crate::networks::cluster("")?;
    let node = cluster.members[0].node.space().clone();
    let mut all = Containers::default();
    for (name, network) in [
        ("web", "shop"),
        ("blog", "blog"),
        ("vault", "back:internal"),
        ("app", "pg:5432"),
        ("db", "pg:5432"),
    ] {
        all.connect(&cluster.members[0], name, network)?;
    }
    all.connect(&cluster.members[1], "far", "shop")?;
    wait_for_guard(&node)?;
    let forbidden = forbidden_flows(&cluster, &all)?;
    let (mut servers, mut connections) = (Vec::new(), Vec::new());
    for (client, server) in [("far", "web"), ("web", "far"), ("app", "db")] {
        servers.push(TcpEcho::start(all[server].space(), "[::]:5432".parse()?)?);
        for address in all[server].addresses() {
            connections.push(open_echo(all[client].space(), (address, 5432).into())?);
        }
    }

    let member = &mut cluster.members[0];
    forbidden.during(|| {
        flush_repeatedly(&node, &connections)?;
        let status = member.heddle("status --verbose").output()?.stdout;
        ensure!(status.contains("missing_rules"), "{status}");
        member.stop(false)?;
        connections.iter().try_for_each(echo_byte)?;
        sh(&node, FLUSH)?;
        expect_closed(member, all["app"].ipv4(), all["db"].ipv4())?;
        member.start()?;
        member.wait_ready(2)?;
        connections
            .iter()
            .try_for_each(echo_byte)
            .context("after the start")
    })?;

    member.stop(false)?;
    member.heddle("cleanup --guard").ok()?;
    assert!(!has_guard(&node)?);
    sh(&node, FLUSH)?;
    forbidden.wait_for_all()
}

/// Across networks, to an unlisted port, out of an internal network, to an unpublished port, and
/// with a forged source.
fn forbidden_flows(cluster: &Cluster, all: &Containers) -> Result<Forbidden> {
    let (outside, web) = (cluster.fabric.space(), &all["web"]);
    let router: [IpAddr; 2] = [ROUTER[0].parse()?, ROUTER[1].parse()?];
    let mut forbidden = Forbidden::default();
    for (from, to) in [("blog", "web"), ("app", "db")] {
        forbidden.add(all[from].space(), all[to].space(), &all[to].addresses())?;
    }
    for name in ["web", "vault"] {
        for (address, node) in all[name]
            .addresses()
            .iter()
            .zip(["192.0.1.11", "fd00:1::11"])
        {
            sh(outside, &format!("ip route add {address} via {node}"))?;
        }
    }
    sh(
        all["vault"].space(),
        &format!(
            "ip route replace {} via {}; ip route replace {} via {}",
            router[0],
            all["vault"].gateways()[0],
            router[1],
            all["vault"].gateways()[1]
        ),
    )?;
    forbidden.add(all["vault"].space(), outside, &router)?;
    forbidden.add(outside, web.space(), &web.addresses())?;
    let (victim, gateway) = (all["blog"].ipv4(), web.gateways()[0]);
    ping(web.space(), gateway)?;
    sh(
        all["app"].space(),
        &format!(
            "ip address add {victim} dev lo; ip neighbour replace {gateway} dev eth0 lladdr {}",
            bridge_mac(cluster)?
        ),
    )?;
    forbidden.add_with_source(
        (all["app"].space(), victim),
        (cluster.members[0].node.space(), gateway),
    )?;
    Ok(forbidden)
}

fn bridge_mac(cluster: &Cluster) -> Result<String> {
    sh(
        cluster.members[0].node.space(),
        "cat /sys/class/net/cbr0/address",
    )
}

fn expect_closed(member: &Member, from: IpAddr, to: IpAddr) -> Result {
    for command in ["doctor".to_owned(), format!("trace {from} {to}")] {
        let output = member.heddle(&command).output()?;
        ensure!(
            !output.status.success() && output.stdout.contains("missing_rules"),
            "{output:#?}"
        );
    }
    Ok(())
}

pub fn saved_ruleset_opens_nothing_that_was_closed_since() -> Result {
    let mut cluster = crate::networks::cluster("")?;
    let member = &mut cluster.members[0];
    let node = member.node.space().clone();
    let mut all = Containers::default();
    all.connect(member, "web", "heddle")?;
    all.connect(member, "db", "heddle")?;
    wait_for_guard(&node)?;
    sh(&node, SAVE)?;
    let addresses = all.disconnect("db", "heddle")?;
    all.connect_with(member, "db", "back", &addresses, "{}")?;
    wait_for_guard(&node)?;
    let mut forbidden = Forbidden::default();
    forbidden.add(
        all["web"].space(),
        all["db"].space(),
        &all["db"].addresses(),
    )?;
    forbidden.during(|| {
        member.stop(false)?;
        sh(&node, "nft -f /run/saved.nft")?;
        expect_closed(member, all["web"].ipv4(), all["db"].ipv4())?;
        member.start()?;
        member.wait_ready(2)?;
        ping(&node, all["db"].ipv4()).map(drop)
    })
}

/// The administrator's rules see no mark but their own, and tables that restrict nothing may be
/// missing.
pub fn guard_is_invisible_while_the_rules_exist() -> Result {
    let mut cluster = crate::networks::cluster("fast_path = false")?;
    let member = &mut cluster.members[0];
    let node = member.node.space().clone();
    let (client, server) = (member.add_pod("client")?, member.add_pod("server")?);
    wait_for_guard(&node)?;
    member.stop(false)?;
    sh(&node, "nft delete table inet heddle_dns
        for family in bridge inet; do for hook in prerouting input forward output postrouting; do
            nft \"table $family admin { chain $hook { type filter hook $hook priority -500; meta mark != 0 drop; }; }\"
        done; done")?;
    for address in server.addresses.iter().copied().chain([ROUTER[0].parse()?]) {
        ping(client.pod.space(), address)?;
    }
    ping(&node, server.addresses[0]).map(drop)
}

pub fn disabled_guard_is_removed() -> Result {
    let mut cluster = single_node("")?;
    start(&mut cluster)?;
    let member = &mut cluster.members[0];
    let node = member.node.space().clone();
    let pod = member.add_pod("web")?;
    wait_for_guard(&node)?;
    member.stop(false)?;
    member
        .heddle("config set disabled_guards missing_rules")
        .ok()?;
    // A runtime's seccomp profile forbids this call without CAP_BPF. The daemon still runs.
    let fault = "--inject=bpf:error=EPERM";
    member.start_by(&["strace", "-Df", "-o/dev/null", "--trace=bpf", fault])?;
    member.wait_ready(0)?;
    ping(&node, pod.addresses[0])?;
    member.stop(false)?;
    member.start()?;
    member.wait_ready(0)?;
    assert!(!has_guard(&node)?);
    member.stop(false)?;
    sh(&node, FLUSH)?;
    ping(&node, pod.addresses[0])?;
    // A user namespace forbids eBPF, as in an unprivileged LXC container.
    let removal = format!(
        "ip link add cbr0 type bridge && {} cleanup --guard",
        lab::overlay::PROGRAM
    );
    sh(
        &node,
        &format!("unshare --map-root-user --net sh -c '{removal}'"),
    )
    .map(drop)
}

/// The guard exists only while a policy selects a local pod, and the daemon runs or has crashed.
pub fn flush_lifts_no_policy() -> Result {
    let mut testbed = Testbed::new()?;
    let node = testbed.members[0].node.space().clone();
    let server = testbed.add(0, "server", "app=server")?;
    let near = testbed.add(0, "near", "app=client")?;
    let far = testbed.add(1, "far", "app=client")?;
    let _services = testbed.serve(&server, &[80, 81])?;
    assert!(!has_guard(&node)?);
    let spec = json!({"podSelector": {"matchLabels": {"app": "server"}}, "policyTypes": ["Ingress", "Egress"], "ingress": [{"ports": [{"port": 80}]}]});
    testbed.objects.set("networkpolicies", policy("p", &spec));
    testbed.expect(&near, &server, 81, Outcome::Refused)?;
    wait_for_guard(&node)?;
    assert!(!has_guard(testbed.members[1].node.space())?);

    let (mut forbidden, mut connections) = (Forbidden::default(), Vec::new());
    for client in [&near, &far] {
        forbidden.add(client.pod.space(), server.pod.space(), &server.addresses)?;
        forbidden.add(server.pod.space(), client.pod.space(), &client.addresses)?;
        connections.push(open_echo(
            client.pod.space(),
            (server.addresses[0], 80).into(),
        )?);
    }
    let member = &mut testbed.members[0];
    forbidden.during(|| {
        flush_repeatedly(&node, &connections)?;
        member.stop(true)?;
        sh(&node, FLUSH)?;
        member.start()?;
        member.wait_ready(1)?;
        Ok(connections.iter().try_for_each(echo_byte)?)
    })?;

    member.stop(false)?;
    assert!(!has_guard(&node)?);
    sh(&node, FLUSH)?;
    forbidden.wait_for_all()
}

pub fn guard_comes_and_goes_without_a_lost_packet() -> Result {
    let testbed = Testbed::new()?;
    let node = testbed.members[0].node.space();
    let server = testbed.add(0, "server", "app=server")?;
    let client = testbed.add(0, "client", "app=client")?;
    let address = (server.addresses[0], 80).into();
    let _server = UdpEcho::start(server.pod.space(), address)?;
    let spec =
        json!({"podSelector": {}, "ingress": [{"ports": [{"protocol": "UDP", "port": 80}]}]});
    let toggle = || -> Result {
        for _ in 0..10 {
            testbed.objects.set("networkpolicies", policy("p", &spec));
            wait_for_guard(node)?;
            testbed.objects.delete("networkpolicies", "default/p");
            wait::until(wait::TIMEOUT, "the guard's removal", || {
                ensure!(!has_guard(node)?);
                Ok(())
            })?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let toggling = scope.spawn(toggle);
        client.pod.run(|| -> Result {
            while !toggling.is_finished() {
                exchange_datagram(address)?;
            }
            Ok(())
        })?;
        toggling.join().unwrap()
    })
}

/// With br_netfilter and without a neighbour entry, such a frame enters the bridge twice.
pub fn neighbour_reaches_a_published_port() -> Result {
    let mut cluster = single_node("")?;
    start(&mut cluster)?;
    let member = &cluster.members[0];
    let node = member.node.space();
    let (web, client) = (
        publishing_pod(member, "web", 8080)?,
        member.add_pod("client")?,
    );
    let _server = TcpEcho::start(web.pod.space(), "[::]:80".parse()?)?;
    wait_for_guard(node)?;
    sh(node, "ip neighbour flush dev cbr0")?;
    for address in ["192.0.1.11:8080", "[fd00:1::11]:8080"] {
        exchange(client.pod.space(), address.parse()?, b"x")?;
    }
    let status = member.status()?;
    ensure!(status["drops"]["missing_rules"].is_null(), "{status:#}");
    Ok(())
}

pub fn guard_stays_closed_while_the_nodes_are_unknown() -> Result {
    let mut cluster = single_node("")?;
    start(&mut cluster)?;
    let member = &mut cluster.members[0];
    let node = member.node.space().clone();
    let (web, client) = (member.add_pod("web")?, member.add_pod("client")?);
    wait_for_guard(&node)?;
    member.stop(false)?;
    sh(
        &node,
        "nft flush ruleset; mv /etc/heddle/nodes.toml /etc/heddle/away",
    )?;
    member.start()?;
    wait::until(wait::TIMEOUT, "the source check", || {
        sh(&node, "nft list table bridge heddle_cni")
    })?;
    let mut forbidden = Forbidden::default();
    forbidden.add(client.pod.space(), web.pod.space(), &web.addresses)?;
    forbidden.during(|| expect_closed(member, client.addresses[0], web.addresses[0]))?;
    sh(&node, "mv /etc/heddle/away /etc/heddle/nodes.toml")?;
    forbidden.wait_for_all()
}

pub fn guard_opens_on_a_host_without_an_uplink() -> Result {
    let mut cluster = single_node("")?;
    start(&mut cluster)?;
    let member = &mut cluster.members[0];
    let node = member.node.space().clone();
    let (web, client) = (member.add_pod("web")?, member.add_pod("client")?);
    wait_for_guard(&node)?;
    member.stop(false)?;
    sh(&node, "ip link set eth0 down; ip address flush dev eth0")?;
    member.start()?;
    for _ in 0..2 {
        sh(&node, "nft flush ruleset")?;
        wait::until(wait::TIMEOUT, "an echo", || {
            lab::probe::ping(client.pod.space(), web.addresses[0])
        })?;
    }
    Ok(())
}
