//! A reload of the firewall removes or replaces the rules of the plugins.
use std::net::UdpSocket;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use lab::chain::Chain;
use lab::inspect::sh;
use lab::overlay::{Cluster, Placed};
use lab::probe::{TcpEcho, exchange, ping};
use lab::releases::PREVIOUS;
use lab::{Result, Space, conf, wait};
use serde_json::json;

use super::{publishing_pod, single_node, start};
use crate::portmap::portmap;
use lab::releases::Programs;

pub const SAVE: &str = "{ echo flush ruleset; nft list ruleset; } >/run/saved.nft";

/// The sorted lines of the plugins' tables, without counters. The order of chains and elements
/// depends on the history.
fn rules_of_plugins(node: &Space) -> Result<String> {
    sh(
        node,
        "for family in inet bridge; do nft --stateless list table $family heddle_cni; done 2>&1 |
            sed '/set source_drops/,/^\t}/d; s/elements = {//' | tr ',' '\\n' | sed 's/^[ \t]*//; s/[ }]*$//' | grep . | sort",
    )
}

fn wait_for_rules(node: &Space, expected: &str) -> Result {
    wait::until(wait::TIMEOUT, "the rules of the plugins", || {
        let rules = rules_of_plugins(node)?;
        ensure!(rules == expected, "found:\n{rules}\nexpected:\n{expected}");
        Ok(())
    })
}

fn expect_open_port(cluster: &Cluster, port: u16) -> Result {
    for host in ["192.0.1.11", "[fd00:1::11]"] {
        let address = format!("{host}:{port}").parse()?;
        wait::until(wait::TIMEOUT, "the published port", || {
            exchange(cluster.fabric.space(), address, b"x")
        })?;
    }
    Ok(())
}

/// A datagram with the address of another pod does not reach the node, unlike one with the pod's
/// own that is sent after it.
fn expect_source_check(node: &Space, pod: &Placed) -> Result {
    let receiver = node.run(|| UdpSocket::bind("10.32.1.1:9"))?;
    receiver.set_read_timeout(Some(Duration::from_secs(20)))?;
    sh(
        pod.pod.space(),
        "ip address replace 10.32.1.200/32 dev eth0",
    )?;
    for source in ["10.32.1.200".parse()?, pod.addresses[0]] {
        pod.pod
            .run(|| UdpSocket::bind((source, 0))?.send_to(b"x", "10.32.1.1:9"))?;
    }
    let (_, sender) = receiver.recv_from(&mut [0; 1])?;
    ensure!(
        sender.ip() == pod.addresses[0],
        "a datagram from {sender} has arrived"
    );
    Ok(())
}

pub fn daemon_restores_the_rules_of_the_plugins() -> Result {
    let mut cluster = single_node("ingress_policy = \"same-bridge\"")?;
    start(&mut cluster)?;
    let web = publishing_pod(&cluster.members[0], "web", 8080)?;
    let _server = TcpEcho::start(web.pod.space(), "[::]:80".parse()?)?;
    cluster.members[0].add_pod("other")?;
    let node = cluster.members[0].node.space().clone();
    let rules = rules_of_plugins(&node)?;

    cluster.members[0].stop(false)?;
    start(&mut cluster)?;
    let log = cluster.members[0].log();
    ensure!(
        !log.contains("restored the plugins' rules"),
        "correct rules were written again: {log}"
    );

    sh(&node, SAVE)?;
    for change in [
        "nft flush ruleset",
        "nft flush table bridge heddle_cni",
        "nft flush map inet heddle_cni hostports4",
        "nft insert rule bridge heddle_cni sources accept",
        "nft 'add table inet heddle_cni { flags dormant; }'",
        "nft -f /run/saved.nft",
    ] {
        sh(&node, change)?;
        wait_for_rules(&node, &rules).context(change)?;
        expect_open_port(&cluster, 8080).context(change)?;
        expect_source_check(&node, &web).context(change)?;
    }

    cluster.members[0].stop(false)?;
    sh(&node, "nft flush ruleset")?;
    start(&mut cluster)?;
    assert_eq!(
        rules_of_plugins(&node)?,
        rules,
        "the node is ready without them"
    );
    cluster.members[0].delete_pod(&web.pod)?;
    let remains = sh(&node, "nft list ruleset; ls /run/heddle-cni/rules")?;
    ensure!(
        !remains.contains("8080") && !remains.contains(".portmap"),
        "{remains}"
    );
    Ok(())
}

pub fn one_command_restores_plugin_rules_without_a_daemon() -> Result {
    let chain = Chain::new()?;
    let node = chain.node.space();
    let options = json!({"ipMasq": true, "macspoofchk": true, "sourceCheck": true, "isDefaultGateway": true, "ipam": conf::dual_stack()});
    let web = chain.attach_to(&conf::bridge(options), "web")?;
    let _server = web.serve(80)?;
    let ports = portmap(
        &[(8080, 80, "tcp", ""), (53, 53, "udp", "192.0.2.1")],
        json!({"masqAll": true}),
    );
    let firewall = conf::plugin("firewall", json!({"ingressPolicy": "isolated"}));
    chain.add(&ports, &web)?;
    chain.add(&firewall, &web)?;
    let ptp = json!({"name": "routed", "ipMasq": true, "sourceCheck": true, "ipam": {"type": "host-local", "subnet": "10.99.0.0/24"}});
    chain
        .plugins
        .add(&conf::plugin("ptp", ptp), &chain.node.pod("routed")?)?
        .result()?;
    let rules = rules_of_plugins(node)?;
    let repair = || sh(node, "/opt/cni/bin/heddle-cni repair");
    assert_eq!(repair()?, "the rules of all containers are in place\n");

    sh(node, "nft flush ruleset; iptables -P FORWARD DROP")?;
    let output = repair()?;
    ensure!(output.starts_with("restored: nftables table bridge heddle_cni, nftables table inet heddle_cni, the firewall's"), "{output}");
    assert_eq!(rules_of_plugins(node)?, rules);
    exchange(chain.world.space(), "192.0.2.1:8080".parse()?, b"x")?;
    for plugin in [&ports, &firewall] {
        chain.check(plugin, &web)?;
    }

    // DEL needs no record.
    sh(node, "rm -r /run/heddle-cni/rules")?;
    chain.del(&ports, &web)?;
    ensure!(
        !rules_of_plugins(node)?.contains("8080"),
        "the port remains"
    );
    Ok(())
}

pub fn containers_of_the_previous_release_are_restored() -> Result {
    let mut cluster = single_node("")?;
    Programs::of_release(PREVIOUS)?.install(&cluster.members[0])?;
    start(&mut cluster)?;
    let web = publishing_pod(&cluster.members[0], "web", 8080)?;
    let _server = TcpEcho::start(web.pod.space(), "[::]:80".parse()?)?;
    cluster.members[0].stop(false)?;
    Programs::current()?.install(&cluster.members[0])?;
    start(&mut cluster)?;
    let node = cluster.members[0].node.space();
    let rules = rules_of_plugins(node)?;
    sh(node, "ip neighbour flush all")?;
    ping(node, web.addresses[1])?;
    sh(
        node,
        &format!("{SAVE}; nft --check -f /run/saved.nft; nft flush ruleset"),
    )?;
    wait_for_rules(node, &rules)?;
    expect_open_port(&cluster, 8080)?;
    expect_source_check(node, &web)
}

pub fn saved_rules_of_deleted_containers_block_no_port() -> Result {
    let mut cluster = single_node("")?;
    start(&mut cluster)?;
    let node = cluster.members[0].node.space().clone();
    let old = [
        publishing_pod(&cluster.members[0], "old", 8080)?,
        publishing_pod(&cluster.members[0], "older", 8081)?,
    ];
    sh(&node, SAVE)?;
    for placed in &old {
        cluster.members[0].delete_pod(&placed.pod)?;
    }
    let expect_removed = || {
        wait::until(wait::TIMEOUT, "the removal of the saved rules", || {
            let rules = sh(&node, "nft list ruleset")?;
            ensure!(!rules.contains("8081"), "{rules}");
            Ok(())
        })
    };
    sh(&node, "nft -f /run/saved.nft")?;
    expect_removed().context("by the daemon")?;

    // As after a boot of a host with only the plugins.
    cluster.members[0].stop(false)?;
    sh(&node, "nft -f /run/saved.nft; rm -r /run/heddle-cni")?;
    let new = publishing_pod(&cluster.members[0], "new", 8080)?;
    let _server = TcpEcho::start(new.pod.space(), "[::]:80".parse()?)?;
    expect_removed().context("by the first ADD")?;
    expect_open_port(&cluster, 8080)
}

/// On a busy node without the guard `missing_rules`, the fast path records the sources that pass while
/// the source check is missing.
pub fn forged_flow_ends_with_the_repair() -> Result {
    let cluster = Cluster::fixed(r#"disabled_guards = ["missing_rules"]"#)?;
    let pods = cluster.pods()?;
    let member = &cluster.members[0];
    let victim = member.add_pod("victim")?.addresses[0];
    let (forger, target) = (&pods[0], (pods[2].addresses[0], 9));
    // The source check would drop a request for the gateway's MAC that has the forged address.
    ping(forger.pod.space(), target.0)?;
    let receiver = pods[2].pod.run(|| UdpSocket::bind(target))?;
    sh(
        forger.pod.space(),
        &format!("ip address add {victim} dev lo"),
    )?;
    let forged = forger.pod.run(|| UdpSocket::bind((victim, 0)))?;
    let flood = |duration: Duration| -> Result {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            for _ in 0..10 {
                forged.send_to(b"soon", target)?;
            }
            thread::sleep(Duration::from_millis(2));
        }
        Ok(())
    };
    flood(Duration::from_secs(2))?;
    thread::scope(|scope| -> Result {
        let flush = scope.spawn(|| sh(member.node.space(), "nft flush ruleset"));
        let end = Instant::now() + wait::TIMEOUT;
        while !member.log().contains("table bridge heddle_cni") {
            ensure!(Instant::now() < end, "the table was not restored");
            flood(Duration::from_millis(20))?;
        }
        flush.join().ok().context("a panic")?.map(drop)
    })?;
    // The last datagram needs room in the queue.
    receiver.set_nonblocking(true)?;
    while receiver.recv(&mut [0; 8]).is_ok() {}
    receiver.set_nonblocking(false)?;
    receiver.set_read_timeout(Some(Duration::from_secs(20)))?;

    forged.send_to(b"late", target)?;
    let honest = forger
        .pod
        .run(|| UdpSocket::bind((forger.addresses[0], 0)))?;
    honest.send_to(b"last", target)?;
    loop {
        let mut text = [0; 4];
        receiver.recv(&mut text)?;
        ensure!(
            &text != b"late",
            "a forged datagram has arrived after the repair"
        );
        if &text == b"last" {
            return Ok(());
        }
    }
}
