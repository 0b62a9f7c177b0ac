//! Configurations without a cluster CIDR for an address family.
use std::net::SocketAddr;

use anyhow::ensure;
use lab::kubernetes::{FakeObjects, new_node};
use lab::overlay::{CLUSTER, Cluster, Placed};
use lab::probe::{TcpEcho, exchange, ping};
use lab::{Result, wait};

use super::reconfigure;

/// Each address of the server sees the client's own address.
fn expect_no_masquerading(client: &Placed, server: &Placed) -> Result {
    assert_eq!(client.addresses.len(), 2);
    for (own, address) in client.addresses.iter().zip(&server.addresses) {
        let echo = TcpEcho::start(server.pod.space(), SocketAddr::new(*address, 0))?;
        assert_eq!(
            exchange(client.pod.space(), echo.address(), b"x")?
                .seen
                .ip(),
            *own
        );
    }
    Ok(())
}

/// n1 has no range, and the others that of one family.
pub fn missing_ranges_are_discovered_and_grow() -> Result {
    let (mut cluster, server) = Cluster::on_kubernetes("", &FakeObjects::default(), |_| {})?;
    for (member, ranges) in cluster
        .members
        .iter()
        .zip([&[], &CLUSTER[..1], &CLUSTER[1..]])
    {
        reconfigure(member, &format!("{CLUSTER:?}"), &format!("{ranges:?}"))?;
    }
    cluster.start()?;
    cluster.ready()?;
    let pods = cluster.pods()?;
    for (client, server) in [(0, 2), (1, 2), (2, 0)] {
        expect_no_masquerading(&pods[client], &pods[server])?;
    }

    let (name, mut joined) = new_node("n9", "192.0.2.19", 9);
    joined["metadata"]["annotations"]["heddle.dev/endpoints"] = "192.0.2.19".into();
    server.update_nodes(vec![(name, joined)]);
    for member in &cluster.members {
        member.wait_for("the new peer", |status| {
            status["ready"] == true
                && status["peers"]["n9"]["pod_cidrs"]
                    .as_array()
                    .is_some_and(|cidrs| cidrs.len() == 2)
        })?;
    }
    let shown = cluster.members[0].heddle("config check").ok()?;
    ensure!(
        shown.contains("cluster_cidrs = [\"10.32.0.0/20\", \"fd32::/60\"]"),
        "{shown}"
    );
    expect_no_masquerading(&pods[0], &pods[2])?;
    assert_eq!(cluster.members[0].log().matches("reloading").count(), 2);
    let output = cluster.members[0]
        .heddle("config set --force flow_history true")
        .ok()?;
    ensure!(output.contains("\napplied"), "{output}");
    Ok(())
}

/// Running pods keep their IPv4 connections, and do not prevent new ones.
pub fn family_without_a_range_is_not_used() -> Result {
    let mut cluster = Cluster::fixed("")?;
    let pods = cluster.pods()?;
    let first = &mut cluster.members[0];
    first.stop(false)?;
    reconfigure(
        first,
        &format!("{CLUSTER:?}"),
        &format!("{:?}", &CLUSTER[..1]),
    )?;
    first.start()?;
    let status = first.wait_for("readiness", |status| status["ready"] == true)?;
    let warning = status["warnings"].to_string();
    ensure!(
        warning.contains("no range for the subnet fd32:0:0:1::/64"),
        "{status:#}"
    );
    wait::until(wait::TIMEOUT, "a conflist without IPv6", || {
        let conflist = super::chained_plugins::read(first)?.to_string();
        ensure!(!conflist.contains("fd32"), "{conflist}");
        Ok(())
    })?;
    let new = first.add_pod("new")?;
    assert_eq!(new.addresses.len(), 1);
    for pod in [&new, &pods[0]] {
        ping(pod.pod.space(), pods[2].addresses[0])?;
    }
    Ok(())
}
