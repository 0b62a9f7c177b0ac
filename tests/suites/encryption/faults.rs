//! No fault sends an unencrypted packet.
use std::fs;
use std::net::UdpSocket;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::failure::{Failure, ensure_fails};
use lab::inspect::sh;
use lab::overlay::{CLUSTER, Cluster, Placed, REPAIR_TIMEOUT, gossip_config};
use lab::probe::{Capture, LossMeter, UdpEcho, exchange_datagram, ping_within};
use lab::{Result, wait};
use node_host::tables::ENCRYPTION_TABLE;

use crate::auto_encryption::forgery::count_admitted;
use crate::auto_encryption::{NO_TUNNELS, edit_config};
use crate::encryption::{
    KEY_FILE, clear_packets, cluster, expect_encrypted, public_key, wait_for_log,
};
use crate::overlay::guards::ports::expect_dropped;

const PING_TIMEOUT: Duration = Duration::from_millis(500);
/// The interval between the datagrams of each pair of pods.
const INTERVAL: Duration = Duration::from_millis(20);

/// Each of these commands breaks either the encryption itself or the protection that drops
/// unencrypted packets. While the WireGuard device is missing, the nftables rules and the
/// unreachable routes must each prevent leaks on their own.
const FAULTS: [(&str, &str); 6] = [
    ("the device is deleted", "ip link delete wg.heddle"),
    // The routes to peers are deleted together with their nexthop objects.
    (
        "the routes are deleted",
        "ip nexthop flush proto 176; ip route flush proto 176 type unreachable; ip -6 route flush proto 176 type unreachable",
    ),
    ("the rules are deleted", "nft flush ruleset"),
    (
        "the rules and the device are deleted",
        "nft flush ruleset; ip link delete wg.heddle",
    ),
    (
        "the routes and the device are deleted",
        "ip route flush proto 176 type unreachable; ip -6 route flush proto 176 type unreachable; ip link delete wg.heddle",
    ),
    ("the VXLAN device is deleted", "ip link delete vxlan.heddle"),
];
/// Without this, packets to pods of other nodes use the default route.
const REMOVE_ALL: &str =
    "nft flush ruleset; ip route flush proto 176 type unreachable; ip link delete wg.heddle";

pub fn missing_kernel_objects_send_no_clear_packets() -> Result {
    let cluster = cluster("required")?;
    let pods = cluster.pods()?;
    for (what, command) in FAULTS {
        let traffic = send_to_all(&pods)?;
        let capture = Capture::start(cluster.fabric.space(), None)?;
        sh(cluster.members[0].node.space(), command)?;
        expect_repair(&pods, what)?;
        cluster.ready()?;
        drop(traffic);
        expect_encrypted(capture, what)?;
    }
    Ok(())
}

/// While no daemon runs, each fault interrupts the traffic at most. It is repaired when the daemon
/// starts.
pub fn stopped_daemon_sends_no_clear_packets() -> Result {
    let mut cluster = cluster("required")?;
    let pods = cluster.pods()?;
    for (what, command) in [("only the daemon is killed", "true")]
        .into_iter()
        .chain(FAULTS)
    {
        let traffic = send_to_all(&pods)?;
        let capture = Capture::start(cluster.fabric.space(), None)?;
        cluster.members[0].stop(true)?;
        sh(cluster.members[0].node.space(), command)?;
        wait_for_datagrams(&traffic)?;
        cluster.members[0].start()?;
        expect_repair(&pods, &format!("{what}, after the start"))?;
        cluster.ready()?;
        drop(traffic);
        expect_encrypted(capture, what)?;
    }
    // The capture would contain unencrypted packets.
    let traffic = send_to_all(&pods)?;
    let capture = Capture::start(cluster.fabric.space(), None)?;
    cluster.members[0].stop(true)?;
    sh(cluster.members[0].node.space(), REMOVE_ALL)?;
    wait_for_datagrams(&traffic)?;
    drop(traffic);
    ensure!(
        !clear_packets(&capture.stop()?)?.is_empty(),
        "the capture does not notice unencrypted packets"
    );
    Ok(())
}

/// The node creates a new key, and its peers use it.
pub fn lost_key_is_replaced() -> Result {
    lose_key(cluster("required")?)
}

/// Initiations, the messages of type 1, take longer than gossip, so that both nodes of a pair start
/// a handshake.
pub fn crossed_handshakes_are_repeated() -> Result {
    let cluster = cluster("required")?;
    sh(
        cluster.fabric.space(),
        "for node in n1 n2 n3; do\n\
           tc qdisc add dev $node root handle 1: prio bands 4\n\
           tc qdisc add dev $node parent 1:4 netem delay 150ms\n\
           tc filter add dev $node parent 1: protocol ip u32 match ip dport 7950 0xffff match u8 1 0xff at 28 flowid 1:4\n\
         done",
    )?;
    lose_key(cluster)
}

fn lose_key(mut cluster: Cluster) -> Result {
    // A node stores its peers at most every ten seconds.
    wait::until(wait::TIMEOUT, "stored peers", || {
        let state = cluster.members[0]
            .node
            .run(|| fs::read_to_string("/var/lib/heddle/gossip.json"))?;
        ensure!(state.matches("/24").count() == 2, "{state}");
        Ok(())
    })?;
    let pods = cluster.pods()?;
    let traffic = send_to_all(&pods)?;
    let capture = Capture::start(cluster.fabric.space(), None)?;
    let before = public_key(&cluster.members[0])?;
    cluster.members[0].stop(true)?;
    cluster.members[0].node.run(|| fs::remove_file(KEY_FILE))?;
    cluster.members[0].start()?;
    // The device keeps the old key until then.
    wait_for_log(&cluster.members[0], "updated the WireGuard device")?;
    expect_repair(&pods, "lost key")?;
    cluster.ready()?;
    ensure!(
        public_key(&cluster.members[0])? != before,
        "the key is still {before}"
    );
    drop(traffic);
    expect_encrypted(capture, "lost key")?;
    Ok(())
}

/// The third node cannot start WireGuard. The other nodes must send nothing to its pods, and must
/// drop plain packets in its name.
pub fn nodes_without_a_key_are_not_reached() -> Result {
    let mut cluster = Cluster::new(&gossip_config(
        &["192.0.1.11"],
        "encryption = \"required\"\n",
    ))?;
    let n3 = &cluster.members[2];
    edit_config(n3, &format!("s/^encryption.*/{NO_TUNNELS}/"))?;
    cluster.start()?;
    for member in &cluster.members[..2] {
        member.wait_for("the peer without a key", |status| {
            status["peers"]["n3"]["state"] == "failed"
                && status["peers"]["n3"]["pod_cidrs"] == serde_json::json!([])
                && status["conflist"].is_string()
        })?;
    }
    cluster.members[2].wait_for("a conflist", |status| status["conflist"].is_string())?;
    let pods = cluster.pods()?;
    let capture = Capture::start(cluster.fabric.space(), None)?;
    for (from, to) in [(0, 2), (1, 2)] {
        for address in &pods[to].addresses {
            let echo = ping_within(pods[from].pod.space(), *address, PING_TIMEOUT);
            ensure_fails(echo, Failure::TimedOut)
                .with_context(|| format!("n{} reaches {address}", from + 1))?;
        }
    }
    let sources: Vec<_> = pods[..2].iter().flat_map(|pod| &pod.addresses).collect();
    let packets = capture.stop()?;
    let leaked = packets.iter().find(|packet| {
        let inner = packet.vxlan.as_ref().map(|vxlan| &*vxlan.inner);
        let mut addresses = [Some(*packet), inner]
            .into_iter()
            .flatten()
            .filter_map(|packet| packet.ips);
        addresses.any(|(from, _)| sources.contains(&&from))
    });
    ensure!(
        leaked.is_none(),
        "{}",
        leaked.map(ToString::to_string).unwrap_or_default()
    );

    let admitted = count_admitted(&cluster.fabric, &pods[2], &pods[0])?;
    ensure!(admitted == 0, "n1 admits {admitted} plain packets");
    let findings = cluster.members[0].heddle("doctor --json").output()?.stdout;
    ensure!(
        findings.contains("unencrypted packets were dropped"),
        "{findings}"
    );
    cluster.members[0].wait_for("dropped packets", |status| {
        status["encryption"]["dropped_received"].as_u64() > Some(0)
    })?;

    // Without the daemon, its other table, and the routes, which fail the reverse path filter, only
    // this barrier drops them.
    cluster.members[0].stop(true)?;
    let node = cluster.members[0].node.space().clone();
    for (command, is_reached) in [
        (
            "nft delete table inet heddle; ip link set vxlan.heddle up; ip route flush proto 176 type unreachable",
            false,
        ),
        ("nft delete table inet heddle_encryption", true),
    ] {
        sh(&node, command)?;
        let admitted = count_admitted(&cluster.fabric, &pods[2], &pods[0])?;
        ensure!((admitted > 0) == is_reached, "after {command}: {admitted}");
    }
    Ok(())
}

/// Any user can open the port while the device is missing.
pub fn held_port_interrupts_nothing() -> Result {
    let mut cluster = cluster("required")?;
    let pods = cluster.pods()?;
    let member = &mut cluster.members[0];
    member.stop(true)?;
    sh(member.node.space(), "ip link delete wg.heddle")?;
    let _holder = member.node.run(|| UdpSocket::bind("0.0.0.0:7950"))?;
    member.start()?;
    expect_repair(&pods, "held port")?;
    member.wait_for("a warning", |status| {
        status["warnings"]
            .to_string()
            .contains("holds UDP port 7950")
    })?;
    cluster.ready()
}

/// A pod's packets to another node's WireGuard port are dropped, because masquerading would make
/// them appear to come from the pod's node. The same port stays reachable on hosts outside the
/// cluster.
pub fn pods_cannot_send_to_the_port() -> Result {
    let cluster = cluster("required")?;
    let pod = cluster.members[0].add_pod("pod")?;
    let (space, node) = (pod.pod.space(), &cluster.members[0]);
    expect_dropped(space, ([192, 0, 1, 12], 7950).into(), node)?;
    let server = UdpEcho::start(cluster.fabric.space(), ([192, 0, 1, 1], 7950).into())?;
    exchange_datagram(space, server.address(), b"hello")?;
    Ok(())
}

/// Datagrams from the pod of the first node to the others, and back.
pub fn send_to_all(pods: &[Placed]) -> Result<Vec<(UdpEcho, LossMeter)>> {
    let mut traffic = Vec::new();
    for to in &pods[1..] {
        for address in &to.addresses {
            let server = UdpEcho::start(to.pod.space(), (*address, 0).into())?;
            let meter = LossMeter::start_at(INTERVAL, pods[0].pod.space(), server.address())?;
            traffic.push((server, meter));
        }
    }
    Ok(traffic)
}

fn wait_for_datagrams(traffic: &[(UdpEcho, LossMeter)]) -> Result {
    let mut meters = traffic.iter().map(|(_, meter)| meter);
    meters.try_for_each(|meter| meter.wait_for_datagrams(10))
}

/// Waits until the pod of the first node reaches all others, and that node has both barriers.
pub fn expect_repair(pods: &[Placed], what: &str) -> Result {
    let node = pods[0].pod.node();
    wait::until(REPAIR_TIMEOUT, what, || {
        let routes = node.space().netlink()?.reject_routes()?;
        let is_rejected = |cidr: &&str| routes.iter().any(|route| route.dst.to_string() == *cidr);
        ensure!(CLUSTER.iter().all(is_rejected), "{routes:?}");
        let rules = node.run(|| netlink::nft::Handle::new()?.rules(ENCRYPTION_TABLE))?;
        ensure!(!rules.is_empty(), "no rules");
        ping_others(pods)
    })
}

/// From the pod of the first node.
pub fn ping_others(pods: &[Placed]) -> Result {
    let mut addresses = pods[1..].iter().flat_map(|pod| &pod.addresses);
    addresses
        .try_for_each(|address| ping_within(pods[0].pod.space(), *address, PING_TIMEOUT).map(drop))
}
