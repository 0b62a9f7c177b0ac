//! Nodes whose underlay addresses have different families, or lose one of them.
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, NODES, Placed, REPAIR_TIMEOUT, gossip_config};
use lab::probe::ping;
use lab::trust::Trust;
use lab::wait::TIMEOUT;
use lab::{Result, wait};

use crate::overlay::gossip::ALL_NODES;

/// The DHCPv4 lease of a node expires, and later it gets one again. A static `nodes_file` always
/// contains both addresses.
pub fn pods_stay_connected_when_a_node_loses_ipv4() -> Result {
    let cluster = Cluster::fixed("routing = \"vxlan\"")?;
    lose_and_get_ipv4(&cluster, 2, (2, 13))
}

/// The same with addresses that the node publishes by gossip.
pub fn published_addresses_follow_a_lost_family() -> Result {
    let mut cluster = Cluster::new(&gossip_config(&ALL_NODES, ""))?;
    cluster.start()?;
    cluster.ready()?;
    lose_and_get_ipv4(&cluster, 2, (2, 13))
}

/// n1 stops trusting n3's IPv6 address. The nodes file has no WireGuard keys, so the two nodes keep
/// exchanging unencrypted packets while they wait for a handshake. Once n1 loses its record of this
/// pending encryption, it has no path to n3.
pub fn pair_that_only_ipv6_connects_restarts_on_ipv6() -> Result {
    const REBOOT: &str = "ip link delete vxlan.heddle; ip link delete vxlan.heddle2";
    let mut cluster = Cluster::fixed("")?;
    let pods = [pod(&cluster, 0, "a")?, pod(&cluster, 2, "a")?];
    let router = cluster.fabric.space();
    let rules =
        "type filter hook forward priority 0; ip saddr 192.0.1.11 udp dport 8472 counter; drop";
    sh(
        router,
        &format!("nft 'table ip sites {{ chain forward {{ {rules}; }}; }}'"),
    )?;
    expect_connection(&pods, "without IPv4")?;

    let n1 = &mut cluster.members[0];
    n1.node.space().set_trust(Trust::AsConfigured);
    let upgrade = "rm /var/lib/heddle/fallbacks.json
        echo 'trusted_networks = [\"192.0.0.0/16\", \"fd00:1::/64\"]' >>/etc/heddle/heddle.toml";
    let counter = || sh(router, "nft list table ip sites");
    for change in [upgrade, REBOOT] {
        n1.stop(false)?;
        sh(n1.node.space(), change)?;
        let before = counter()?;
        n1.start()?;
        n1.wait_for("the pair that awaits its handshake", |status| {
            let peer = &status["peers"]["n3"];
            peer["state"] == "established" && peer["pending_encryption"].is_string()
        })?;
        expect_connection(&pods, change)?;
        ensure!(counter()? == before, "VXLAN over IPv4 after {change}");
    }

    n1.stop(false)?;
    sh(
        n1.node.space(),
        &format!("{REBOOT}; rm /var/lib/heddle/untrusted-peers.json"),
    )?;
    n1.start()?;
    n1.wait_for("the missing path", |status| {
        status["peers"]["n3"]
            .to_string()
            .contains("must be encrypted")
    })?;
    sh(router, "nft delete table ip sites")?;
    expect_connection(&pods, "with IPv4 again")
}

/// On a direct path, each address family of the pods uses that family of the underlay.
pub fn direct_paths_are_replaced_when_a_node_loses_a_family() -> Result {
    let cluster = Cluster::fixed("")?;
    lose_and_get_ipv4(&cluster, 1, (1, 12))?;
    let pods = [pod(&cluster, 0, "x")?, pod(&cluster, 1, "x")?];
    let [first, second] = [0, 1].map(|number| &cluster.members[number]);
    sh(
        second.node.space(),
        "ip -6 address flush dev eth0 scope global",
    )?;
    // Until the neighbour entry expires, packets on the direct path still arrive.
    first.wait_for("VXLAN for IPv6", |status| {
        status["peers"]["n2"]["path"] == "direct+vxlan"
    })?;
    expect_connection(&pods, "without IPv6").with_context(|| second.log())?;
    let doctor = first.heddle("doctor").output()?.stdout;
    let text: Vec<&str> = doctor.split_whitespace().collect();
    let cause = "its underlay address fd00:1::12 does not respond";
    ensure!(text.join(" ").contains(cause), "{doctor}");
    Ok(())
}

/// A node with both families reaches those that have only one. A node does not need a second device
/// for a family that all peers have.
pub fn nodes_with_one_family_join() -> Result {
    let mut cluster = Cluster::new("membership = \"static\"")?;
    let [second, third] = [1, 2].map(|number: usize| cluster.members[number].node.space());
    sh(second, "ip -6 address flush dev eth0 scope global")?;
    third.remove_ipv4_addresses("eth0")?;
    cluster.write_nodes(&[
        NODES[0],
        (NODES[1].0, &NODES[1].1[..1], NODES[1].2),
        (NODES[2].0, &NODES[2].1[1..], NODES[2].2),
    ])?;
    cluster.start()?;
    let first = &cluster.members[0];
    first.wait_ready(2)?;
    for (member, problem) in [
        (1, "n3: it has no IPv4 address"),
        (2, "n2: it has no IPv6 address"),
    ] {
        let member = &cluster.members[member];
        member.wait_for("the missing address family", |status| {
            status["problems"].to_string().contains(problem)
                && status["peers"]["n1"]["state"] == "established"
        })?;
        ensure!(!has_second_device(member)?);
    }
    let pods = cluster.pods()?;
    for to in &pods[1..] {
        expect_connection(&[pods[0].clone(), to.clone()], "start")?;
    }
    let (from, to) = (pods[0].addresses[0], pods[2].addresses[0]);
    let trace = first.heddle(&format!("trace {from} {to}")).ok()?;
    ensure!(
        trace.contains("vxlan.heddle2") && trace.contains("arrives"),
        "{trace}"
    );
    for (object, fault) in [
        ("device", "ip link delete vxlan.heddle2"),
        ("device state", "ip link set vxlan.heddle2 down"),
        (
            "neighbour",
            "ip neighbour flush dev vxlan.heddle2 nud permanent",
        ),
        (
            "FDB entry",
            "bridge fdb show dev vxlan.heddle2 | while read mac rest; do bridge fdb del $mac dev vxlan.heddle2; done",
        ),
    ] {
        sh(first.node.space(), fault)?;
        let pair = [pods[0].clone(), pods[2].clone()];
        expect_connection(&pair, object).context(object)?;
    }
    // A restart changes nothing, and `heddle cleanup` removes both devices.
    let first = &mut cluster.members[0];
    first.stop(true)?;
    first.start()?;
    let status = first.wait_ready(2)?;
    ensure!(status["writes"] == 0, "{}", first.log());
    first.delete_pod(&pods[0].pod)?;
    first.stop(false)?;
    let removed = first.heddle("cleanup").ok()?;
    ensure!(removed.contains("vxlan.heddle, vxlan.heddle2"), "{removed}");
    ensure!(!has_second_device(first)?);
    Ok(())
}

/// A node loses its IPv4 address and gets it back. Pods of n1 and this node communicate again after
/// each change, and in the end the kernel state is as before.
fn lose_and_get_ipv4(cluster: &Cluster, number: usize, (switch, host): (u8, u8)) -> Result {
    let [first, changed] = [0, number].map(|number| &cluster.members[number]);
    let pods = [pod(cluster, 0, "a")?, pod(cluster, number, "a")?];
    expect_connection(&pods, "start")?;
    let routes =
        "ip route show protocol 176; ip -6 route show protocol 176; ip nexthop show protocol 176";
    // A direct path can fall back to VXLAN briefly at the start. Its nexthop remains until the
    // membership is complete.
    let before = wait::until(TIMEOUT, "deletion of unused nexthops", || {
        let now = sh(first.node.space(), routes)?;
        let mut ids = now
            .lines()
            .filter_map(|line| line.strip_prefix("id ")?.split(' ').next());
        ensure!(ids.all(|id| now.contains(&format!("nhid {id} "))), "{now}");
        Ok(now)
    })?;
    ensure!(!has_second_device(first)?);

    changed.node.space().remove_ipv4_addresses("eth0")?;
    wait::until(TIMEOUT, "the second device", || {
        ensure!(has_second_device(first)?, "{}", first.log());
        Ok(())
    })?;
    expect_connection(&pods, "without IPv4")
        .with_context(|| format!("{}\n{}", first.log(), changed.log()))?;
    let name = changed.node.name();
    first.wait_for("the path with the other address", |status| {
        let peer = &status["peers"][name];
        let uses_ipv6 = peer["endpoint"].to_string().contains("fd00:");
        peer["state"] == "established" && uses_ipv6 && peer["mtu"] == 1430
    })?;
    expect_no_writes(first)?;

    cluster.fabric.address(&changed.node, switch, host)?;
    wait::until(TIMEOUT, "the previous routes", || {
        let now = sh(first.node.space(), routes)?;
        ensure!(
            now == before && !has_second_device(first)?,
            "{now}\n{}",
            first.log()
        );
        Ok(())
    })?;
    expect_connection(&pods, "with IPv4 again")?;
    cluster.ready()?;
    expect_no_writes(first)
}

fn pod(cluster: &Cluster, member: usize, name: &str) -> Result<Placed> {
    cluster.members[member].add_pod(name)
}

fn has_second_device(member: &Member) -> Result<bool> {
    let devices = sh(member.node.space(), "ip -o link show type vxlan")?;
    Ok(devices.contains("vxlan.heddle2"))
}

/// Fails unless the pods reach each other in both address families after a change, earlier than by
/// the periodic resync.
fn expect_connection(pods: &[Placed; 2], change: &str) -> Result {
    wait::until(REPAIR_TIMEOUT, &format!("connection: {change}"), || {
        for (from, to) in [(0, 1), (1, 0)] {
            for address in &pods[to].addresses {
                ping(pods[from].pod.space(), *address)?;
            }
        }
        Ok(())
    })
}

/// The desired state is reached, so that the passes stop writing. With gossip, stale objects remain
/// for some seconds after the start.
fn expect_no_writes(member: &Member) -> Result {
    wait::until(TIMEOUT, "end of the writes", || {
        let status = member.wait_for("a completed pass", |status| status["ready"] == true)?;
        std::thread::sleep(Duration::from_secs(3));
        let later = member.status()?;
        ensure!(later["writes"] == status["writes"], "{}", member.log());
        Ok(())
    })
}
