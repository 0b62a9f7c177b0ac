//! No cached path lets a plain packet out or in.
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, Placed};
use lab::probe::{Capture, LossMeter, Packet, UdpEcho};
use lab::{Result, wait};
use netlink::wireguard::DeviceChange;

use super::load::{FORGED, Forger, Load, PORT};
use super::{start_open_pair, start_pair};
use crate::encryption::changes::{set_encryption, with_tunnel};
use crate::encryption::rotation::rotate;
use crate::encryption::{
    EXPOSED, REQUIRED, TRUSTING, clear_packets, expect_encrypted, wait_for_path,
};

/// The IPv4 and IPv6 addresses of n1 and n3, and of their routers.
const NODES: [[&str; 2]; 2] = [["192.0.1.11", "fd00:1::11"], ["192.0.2.13", "fd00:2::13"]];
const ROUTERS: [[&str; 2]; 2] = [["192.0.1.1", "fd00:1::1"], ["192.0.2.1", "fd00:2::1"]];

type Fault<'a> = &'a dyn Fn(&mut Cluster) -> Result;

pub fn faults_leak_nothing() -> Result {
    inject_faults(start_pair(REQUIRED)?)
}

pub fn faults_leak_nothing_from_open_pairs() -> Result {
    inject_faults(start_open_pair(REQUIRED)?)
}

/// Each fault hits n1 while all connections use the fast path, and while their packets are forged.
fn inject_faults((mut cluster, pods): (Cluster, Vec<Placed>)) -> Result {
    route_pods_in_the_underlay(&cluster, &pods)?;
    let load = Load::new(&pods[0], &pods[1])?;
    let forger = Forger::new(&cluster, &pods[0], &pods[1])?;
    let node = cluster.members[0].node.space().clone();
    let faults: [(&str, Fault); 6] = [
        ("a flushed ruleset", &|_| {
            sh(&node, "nft flush ruleset")?;
            load.outlast_cache()
        }),
        ("a deleted device", &|_| {
            sh(&node, "ip link delete wg.heddle")?;
            load.outlast_cache()
        }),
        ("a removed peer", &|cluster| {
            remove_peers(&cluster.members[0])?;
            load.outlast_cache()?;
            // WireGuard reports no changes of peers, so another event has to cause the repair.
            sh(&node, "ip link set wg.heddle mtu 1400").map(drop)
        }),
        ("a route past the tunnel", &|cluster| {
            bypass_tunnel(cluster, &pods, 0, "add")?;
            load.outlast_cache()?;
            bypass_tunnel(cluster, &pods, 0, "delete")
        }),
        ("a key rotation", &|cluster| rotate(&cluster.members[0])),
        ("a killed daemon", &|cluster| {
            cluster.members[0].stop(true)?;
            bypass_tunnel(cluster, &pods, 0, "add")?;
            load.outlast_cache()?;
            bypass_tunnel(cluster, &pods, 0, "delete")?;
            cluster.members[0].start()
        }),
    ];
    let disturb = || {
        load.wait_until_fast(&cluster)?;
        for (what, fault) in faults {
            let capture = Capture::start(cluster.fabric.space(), Some("n1"))?;
            fault(&mut cluster).context(what)?;
            load.wait_until_fast(&cluster).context(what)?;
            expect_no_leak(capture, &load).context(what)?;
        }
        // The control: without the rules, the forged datagrams arrive.
        cluster.members[0].stop(true)?;
        cluster.members[0].heddle("cleanup --guard").ok()?;
        sh(&node, "nft flush ruleset")?;
        wait::until(wait::TIMEOUT, "forged datagram", || {
            ensure!(load.forged() > 0, "none has arrived");
            Ok(())
        })
    };
    load.during(|| forger.during(disturb))
}

pub fn changes_of_encryption_leak_nothing() -> Result {
    change_encryption(start_pair(TRUSTING)?)
}

pub fn changes_of_encryption_leak_nothing_from_open_pairs() -> Result {
    change_encryption(start_open_pair(TRUSTING)?)
}

/// Switches the nodes from trusting all networks to `encryption = "required"`, and back. The
/// connections are on the fast path before each switch.
fn change_encryption((cluster, pods): (Cluster, Vec<Placed>)) -> Result {
    route_pods_in_the_underlay(&cluster, &pods)?;
    let load = Load::new(&pods[0], &pods[1])?;
    let forger = Forger::new(&cluster, &pods[0], &pods[1])?;
    let [n1, n3] = [&cluster.members[0], &cluster.members[1]];
    load.during(|| {
        load.wait_until_fast(&cluster).context("plain")?;
        expect_cached_paths_to_follow_the_peer(&cluster, &pods)?;
        set_encryption(n1, TRUSTING, EXPOSED)?;
        load.wait_until_fast(&cluster).context("encrypted")?;

        // Add routes that bypass the tunnel. `encryption = "auto"` permits such routes, so if the
        // eBPF programs are attached to the uplink, the fast path caches an unencrypted path.
        for index in 0..2 {
            bypass_tunnel(&cluster, &pods, index, "add")?;
        }
        load.outlast_cache()?;
        for member in [n1, n3] {
            set_encryption(member, EXPOSED, REQUIRED)?;
        }
        let capture = Capture::start(cluster.fabric.space(), Some("n1"))?;
        forger.during(|| {
            load.outlast_cache()?;
            for index in 0..2 {
                bypass_tunnel(&cluster, &pods, index, "delete")?;
            }
            load.wait_until_fast(&cluster).context("required")
        })?;
        expect_no_leak(capture, &load)?;

        for (from, to) in [(REQUIRED, EXPOSED), (EXPOSED, TRUSTING)] {
            for member in [n1, n3] {
                set_encryption(member, from, to)?;
            }
        }
        wait_for_path(n1, false)?;
        load.wait_until_fast(&cluster).context("plain again")
    })
}

/// n3 stops trusting its peers while n1's fast path still has cached paths through VXLAN. To see
/// when n1's route changes, we watch a second connection that is never offloaded.
fn expect_cached_paths_to_follow_the_peer(cluster: &Cluster, pods: &[Placed]) -> Result {
    /// Heddle has a firewall guard for this port, which keeps its connections on the slow path.
    const GOSSIP_PORT: u16 = 7946;
    /// How many plain packets may follow the route change while the cached path is being cleared.
    /// If it were not cleared, it would carry up to 150.
    const STRAGGLERS: usize = 30;
    let echo = UdpEcho::start(
        pods[1].pod.space(),
        (pods[1].addresses[0], GOSSIP_PORT).into(),
    )?;
    let interval = Duration::from_millis(20);
    let witness = LossMeter::start_at(interval, pods[0].pod.space(), echo.address())?;
    let capture = Capture::start(cluster.fabric.space(), Some("n1"))?;
    set_encryption(&cluster.members[1], TRUSTING, EXPOSED)?;
    for member in &cluster.members {
        wait_for_path(member, true)?;
    }
    let confirmed = Capture::start(cluster.fabric.space(), Some("n1"))?;
    witness.wait_for_datagrams(75)?;
    expect_encrypted(confirmed, "after the status shows the tunnel")?;
    let packets = capture.stop()?;
    let sent = packets.iter().filter(|packet| is_sent_by(packet, &pods[0]));
    let ports: Vec<u16> = sent
        .filter_map(|packet| Some(innermost(packet).ports?.1))
        .collect();
    let last_slow = ports.iter().rposition(|port| *port == GOSSIP_PORT);
    let later = &ports[last_slow.context("no plain packet before the change")?..];
    let count = later.iter().filter(|port| **port == PORT).count();
    ensure!(
        count <= STRAGGLERS,
        "{count} plain packets after the change of the route"
    );
    Ok(())
}

/// An administrator has opened a plain path by deleting the table, which no daemon repairs. A cached
/// path would outlast the repair.
pub fn plain_paths_are_not_cached_without_the_barriers() -> Result {
    let (cluster, pods) = start_pair(REQUIRED)?;
    route_pods_in_the_underlay(&cluster, &pods)?;
    let load = Load::new(&pods[0], &pods[1])?;
    load.during(|| {
        load.wait_until_fast(&cluster)?;
        for member in &cluster.members {
            member.pause(true)?;
            sh(
                member.node.space(),
                "nft delete table inet heddle_encryption",
            )?;
        }
        // The programs renew paths without the daemon.
        load.outlast_cache()?;
        load.wait_until_fast(&cluster)?;
        for index in 0..2 {
            bypass_tunnel(&cluster, &pods, index, "add")?;
        }
        load.outlast_cache()?;
        load.wait_until_slow(&cluster)
    })
}

/// Stops a capture on n1's uplink. It must contain forged packets, which have reached no pod, and
/// no other plain ones.
fn expect_no_leak(capture: Capture, load: &Load) -> Result {
    let frames = capture.frames()?.into_iter();
    let (forged, others): (Vec<_>, Vec<_>) = frames.partition(|frame| frame.ends_with(FORGED));
    let packets: Vec<_> = others
        .iter()
        .filter_map(|frame| Packet::parse(frame))
        .collect();
    let clear = clear_packets(&packets)?;
    ensure!(
        clear.is_empty(),
        "{} plain packets, first {}",
        clear.len(),
        clear[0]
    );
    ensure!(
        !packets.is_empty() && !forged.is_empty(),
        "the capture is incomplete"
    );
    ensure!(
        load.forged() == 0,
        "{} forged datagrams have arrived",
        load.forged()
    );
    Ok(())
}

/// Whether a packet has the source address of the pod, possibly inside VXLAN.
fn is_sent_by(packet: &Packet, pod: &Placed) -> bool {
    let addresses = innermost(packet).ips;
    addresses.is_some_and(|(source, _)| pod.addresses.contains(&source))
}

fn innermost(packet: &Packet) -> &Packet {
    packet.vxlan.as_ref().map_or(packet, |vxlan| &vxlan.inner)
}

/// Makes the router forward plain packets between the pods.
fn route_pods_in_the_underlay(cluster: &Cluster, pods: &[Placed]) -> Result {
    for (pod, node) in pods.iter().zip(NODES) {
        for (address, gateway) in pod.addresses.iter().zip(node) {
            sh(
                cluster.fabric.space(),
                &format!("ip route add {address} via {gateway}"),
            )?;
        }
    }
    Ok(())
}

/// Adds or deletes a node's routes that lead to the other pod through the router.
fn bypass_tunnel(cluster: &Cluster, pods: &[Placed], node: usize, verb: &str) -> Result {
    for (address, router) in pods[1 - node].addresses.iter().zip(ROUTERS[node]) {
        let command = format!("ip route {verb} {address} via {router}");
        sh(cluster.members[node].node.space(), &command)?;
    }
    Ok(())
}

fn remove_peers(member: &Member) -> Result {
    with_tunnel(member, |handle, index| {
        let peers = handle.device(index)?.unwrap_or_default().peers;
        let removals: Vec<_> = peers.into_keys().map(DeviceChange::RemovePeer).collect();
        assert_eq!(removals.len(), 1);
        handle.change(index, &removals)
    })
}
