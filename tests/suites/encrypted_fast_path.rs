//! The fast path with WireGuard: it changes nothing but the speed, and encryption still fails
//! closed, whatever is cached.
mod features;
mod leaks;
mod load;
mod releases;

use std::net::IpAddr;

use anyhow::{Context, ensure};
use lab::inspect::has_tcx;
use lab::overlay::{Cluster, NEEDS, Placed, gossip_config};
use lab::probe::{Capture, UdpEcho};
use lab::releases::PREVIOUS;
use lab::{Case, Need, Result, Space, cases};
use serde_json::json;

use crate::encryption::{REQUIRED, expect_encrypted};
use crate::fast_path::open_pairs::pair::Pair;
use crate::fast_path::traffic::{
    Flow, RoundTrips, Streams, wait_for_links, with_open_pairs, with_pods,
};

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS.into_iter().chain([Need::Link("wireguard"), Need::Qdisc("clsact")]);
        leaks::faults_leak_nothing,
        leaks::faults_leak_nothing_from_open_pairs,
        leaks::changes_of_encryption_leak_nothing,
        leaks::changes_of_encryption_leak_nothing_from_open_pairs,
        leaks::plain_paths_are_not_cached_without_the_barriers,
        busy_connections_use_the_fast_path: [Need::BridgeNetfilter],
        open_pairs_use_wireguard,
        features::host_rules_and_a_smaller_mtu_apply,
        features::new_policy_ends_connections,
        features::services_follow_their_endpoints,
        features::leaving_a_network_ends_connections,
        releases::upgrade_and_rollback_work_beside_the_previous_release: [Need::Release(PREVIOUS)],
    ]
}

/// Between nodes, within a node and to the outside, with TCP and UDP in both families.
fn busy_connections_use_the_fast_path() -> Result {
    let (cluster, pods) = start_pair(&format!("{REQUIRED}\nfast_path = true"))?;
    let member = &cluster.members[0];
    let (client, outside) = (pods[0].pod.space(), cluster.fabric.space());
    let neighbour = member.add_pod("neighbour")?;
    wait_for_links(member, 2)?;
    let capture = Capture::start(outside, Some("n1"))?;
    for address in &pods[1].addresses {
        expect_fast(&cluster, 2, client, pods[1].pod.space(), *address)?;
    }
    for address in &neighbour.addresses {
        expect_fast(&cluster, 1, client, neighbour.pod.space(), *address)?;
    }
    if has_tcx()? {
        for address in ["192.0.1.1", "fd00:1::1"] {
            expect_fast(&cluster, 1, client, outside, address.parse()?)?;
        }
    }
    expect_encrypted(capture, "busy connections")?;
    let state = &member.status()?["fast_path"];
    ensure!(state["obstacles"] == json!([]), "{state}");
    ensure!(state["link_obstacles"].is_null(), "{state}");
    ensure!(state["shortcut_obstacle"] == "encryption is on", "{state}");
    Ok(())
}

/// The TCP connections also outlive the daemons, and their servers speak first afterwards.
fn open_pairs_use_wireguard() -> Result {
    let (mut cluster, pods) = start_open_pair(REQUIRED)?;
    let capture = Capture::start(cluster.fabric.space(), Some("n1"))?;
    let (client, server) = (&pods[0].pod, &pods[1].pod);
    let mut connections = Vec::new();
    for address in &pods[1].addresses {
        let pair = Pair::new(client.space(), server.space(), *address)?;
        for member in &cluster.members {
            pair.wait_until_open(member)?;
            pair.wait_until_counted(member)?;
        }
        let to = (*address, 7000).into();
        let streams = Streams::open(client, to, server, to)?;
        streams.round_trip(&[7; 100_000])?;
        connections.push(streams);
    }
    for member in &mut cluster.members {
        member.stop(true)?;
    }
    for streams in &connections {
        streams.transfer(1, &[7; 4000], 8)?;
        streams.round_trip(&[7])?;
    }
    expect_encrypted(capture, "open pairs")
}

/// Fails unless the first `nodes` nodes offload a UDP and a TCP connection to `address`, and
/// packets of all sizes arrive intact.
fn expect_fast(
    cluster: &Cluster,
    nodes: usize,
    client: &Space,
    server: &Space,
    address: IpAddr,
) -> Result {
    let echo = UdpEcho::start(server, (address, 0).into())?;
    let flow = Flow::from_space(client, echo.address())?;
    let streams = Streams::between(client, echo.address(), server, echo.address())?;
    let members = &cluster.members[..nodes];
    for member in members {
        flow.wait_until_fast(&member.node).context(address)?;
    }
    for length in [1, 76, 1380].repeat(3) {
        flow.round_trip(&vec![length as u8; length])
            .with_context(|| format!("{length} bytes to {address}"))?;
    }
    for member in members {
        streams.wait_until_fast(&member.node).context(address)?;
    }
    let bytes: Vec<u8> = (0..=250).cycle().take(1 << 16).collect();
    (0..2).try_for_each(|sender| streams.transfer(sender, &bytes, 8))
}

/// n1 and n3, which have a router between them. Their daemons are not started.
fn pair(config: &str) -> Result<Cluster> {
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], config))?;
    cluster.members.remove(1);
    Ok(cluster)
}

/// A ready [`pair`] with a pod on each node. Only their busy connections use the fast path.
fn start_pair(config: &str) -> Result<(Cluster, Vec<Placed>)> {
    with_pods(ready_pair(config)?)
}

/// Like [`start_pair`], but the pods are an open pair.
fn start_open_pair(config: &str) -> Result<(Cluster, Vec<Placed>)> {
    with_open_pairs(ready_pair(config)?)
}

fn ready_pair(config: &str) -> Result<Cluster> {
    let mut cluster = pair(config)?;
    cluster.start()?;
    cluster.ready()?;
    Ok(cluster)
}
