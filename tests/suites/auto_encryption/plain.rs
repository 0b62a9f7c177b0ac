//! Clusters in which no WireGuard handshake can succeed. These cases need no WireGuard in the
//! kernel.
use std::net::UdpSocket;
use std::path::Path;

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Cluster, Machine, NODES, Place, Placed, gossip_config, ping_all};
use lab::probe::Capture;
use lab::releases::PREVIOUS;
use lab::{Fabric, Result, Trust, wait};
use node_api::names::BARRIER_METRIC;
use node_api::state_files::WIREGUARD_IN_USE;

use super::forgery::{KINDS, count_admitted};
use super::witness::{Chatter, plain_packets};
use super::{LAB_RANGES, NO_TUNNELS, edit_config, wait_for_paths};
use lab::releases::Programs;

/// n1's path to each peer in an unencrypted cluster.
const PLAIN_PATHS: [(&str, &str); 2] = [("n2", "direct"), ("n3", "vxlan")];

pub fn private_cluster_has_no_trace_of_wireguard() -> Result {
    let config = gossip_config(&["192.168.1.11"], "");
    let mut cluster = Cluster::on(Fabric::lan()?, |_, _| config.clone())?;
    for member in &cluster.members {
        member.node.space().set_trust(Trust::AsConfigured);
    }
    cluster.start()?;
    cluster.ready()?;
    wait_for_paths(&cluster.members[0], &PLAIN_PATHS)?;
    ping_all(&cluster.pods()?)?;
    let marker = WIREGUARD_IN_USE.path(Path::new("/var/lib/heddle"));
    for member in &cluster.members {
        let script = "ip link; ip route; ip -6 route; nft list tables";
        let state = sh(member.node.space(), script)? + &member.log();
        let barrier = format!("metric {BARRIER_METRIC}");
        for trace in ["wg.heddle", &barrier, "heddle_encryption", "WireGuard"] {
            ensure!(!state.contains(trace), "{trace}: {state}");
        }
        ensure!(!member.node.run(|| marker.exists()), "{marker:?} exists");
        member.node.run(|| UdpSocket::bind("[::]:7950"))?;
        let status = member.status()?;
        ensure!(status["mtu"] == 1450, "{status:#}");
    }
    Ok(())
}

/// n1 uses Heddle's default `trusted_networks`, while n2 and n3 trust all addresses. The nodes file
/// has no WireGuard keys.
pub fn untrusted_peers_without_keys_have_no_path() -> Result {
    let mut cluster = Cluster::new("membership = \"static\"")?;
    let n1 = cluster.members[0].node.space().clone();
    n1.set_trust(Trust::AsConfigured);
    cluster.write_nodes(&NODES)?;
    let capture = Capture::start(cluster.fabric.space(), Some("n1"))?;
    cluster.start()?;
    cluster.members[0].wait_for("peers without a path", |status| {
        ["n2", "n3"].iter().all(|name| {
            let peer = &status["peers"][name];
            peer["path"] == "none" && peer["reason"].to_string().contains("trusted_networks")
        })
    })?;
    let pods = cluster.pods()?;
    expect_isolation(&cluster.fabric, &pods, capture)?;
    wait_for_paths(&cluster.members[1], &[("n3", "vxlan")])?;
    // As a control, n2 accepts forgeries from n3, but only those inside VXLAN: a directly routed
    // packet must come from a neighbour.
    let admitted = count_admitted(&cluster.fabric, &pods[2], &pods[1])?;
    ensure!(admitted == KINDS / 2, "n2 admits {admitted} from n3");
    Ok(())
}

/// All three nodes start on the previous release, and trust all addresses. Then n1 stops trusting
/// them, but cannot start WireGuard. Only n1 is upgraded.
pub fn pending_pairs_outlast_an_upgrade_and_a_reboot_but_not_a_move() -> Result {
    let fabric = Fabric::new()?;
    let mut hosts = previous_hosts(&fabric)?;
    let pods = hosts.iter().map(|host| host.member()?.add_pod("pod"));
    let mut pods = pods.collect::<Result<Vec<_>>>()?;
    let n1 = &mut hosts[0];
    n1.stop(false)?;
    edit_config(n1.member()?, "/^trusted_networks/d; /^wireguard_port/d")?;
    edit_config(n1.member()?, &format!("1i {NO_TUNNELS}"))?;
    n1.member_mut()?.start()?;
    expect_pending_pairs(n1, &pods)?;
    // The first round is the upgrade, and the second a restart after a kill.
    for is_killed in [false, true] {
        n1.stop(is_killed)?;
        Programs::current()?.install(n1.member()?)?;
        n1.member_mut()?.start()?;
        expect_pending_pairs(n1, &pods)?;
    }

    n1.power_off()?;
    n1.boot()?;
    n1.member()?.heddle("block-unencrypted").ok()?;
    n1.member_mut()?.start()?;
    n1.member()?.wait_ready(2)?;
    pods[0] = n1.member()?.add_pod("pod")?;
    expect_pending_pairs(n1, &pods)?;

    n1.move_to(Place {
        switch: 1,
        number: 21,
    })?;
    n1.member()?.wait_for("peers without a path", |status| {
        let paths = ["n2", "n3"].map(|name| &status["peers"][name]["path"]);
        paths == ["none"; 2]
    })?;
    expect_isolation(&fabric, &pods, Capture::start(fabric.space(), Some("n1"))?)
}

fn previous_hosts(fabric: &Fabric) -> Result<Vec<Machine>> {
    fabric.switch(1)?;
    fabric.switch(2)?;
    let mut hosts: Vec<Machine> = Vec::new();
    for (name, switch, number) in [("n1", 1, 11), ("n2", 1, 12), ("n3", 2, 13)] {
        let mut host = Machine::new(fabric, name, Place { switch, number });
        host.set_trust(Trust::AsConfigured);
        host.boot()?;
        let member = host.member_mut()?;
        Programs::of_release(PREVIOUS)?.install(member)?;
        match hosts.first() {
            Some(first) => drop(member.join(first.member()?)?),
            None => member.init(&format!("{LAB_RANGES} --trusted-network 0.0.0.0/0,::/0"))?,
        }
        hosts.push(host);
    }
    wait_for_paths(hosts[0].member()?, &PLAIN_PATHS)?;
    Ok(hosts)
}

fn expect_pending_pairs(n1: &Machine, pods: &[Placed]) -> Result {
    wait_for_paths(n1.member()?, &PLAIN_PATHS)?;
    let status = n1.member()?.status()?;
    for (name, _) in PLAIN_PATHS {
        let pending = &status["peers"][name]["pending_encryption"];
        ensure!(pending.is_string(), "{status:#}");
    }
    wait::until(wait::TIMEOUT, "echo of all pods", || ping_all(pods))
}

/// Checks that the first pod's node neither sends nor accepts plain packets. `capture` must be
/// running on its uplink.
fn expect_isolation(fabric: &Fabric, pods: &[Placed], capture: Capture) -> Result {
    let (own, others) = (&pods[0], &pods[1..]);
    let addresses: Vec<_> = others.iter().flat_map(|pod| &pod.addresses).collect();
    let senders = [own.pod.space(), own.pod.node().space()];
    Chatter::new(senders, addresses.iter().copied())?.during(|| {
        for other in others {
            let admitted = count_admitted(fabric, other, own)?;
            ensure!(admitted == 0, "{admitted} plain packets are admitted");
        }
        Ok(())
    })?;
    let mut leaked = plain_packets(capture)?;
    leaked.retain(|(_, to)| addresses.contains(&to));
    ensure!(leaked.is_empty(), "plain packets: {leaked:?}");
    Ok(())
}
