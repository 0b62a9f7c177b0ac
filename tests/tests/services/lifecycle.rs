//! A daemon that is killed, a table that is saved and loaded, and the removal of the feature.
use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use anyhow::ensure;
use lab::inspect::{ruleset, sh};
use lab::probe::{LossMeter, exchange};
use lab::{Result, wait};
use serde_json::json;

use super::changes::next_endpoint;
use super::diagnosis::{expect_output, findings};
use super::testbed::{CLUSTER_IPS, PORT, Testbed, at, expect_seen_as, service};

/// The pod of n2 stays an endpoint, but moves between slots.
pub fn daemon_killed_during_updates_loses_nothing() -> Result {
    let mut bed = Testbed::new("")?;
    let to = at(CLUSTER_IPS[0], PORT);
    bed.objects.set("services", service(&json!({})));
    bed.set_endpoints(&[1]);
    expect_seen_as(bed.pod(0), to, Some(bed.pods[0].addresses[0]))?;
    let meter = LossMeter::start_at(Duration::from_millis(2), bed.pod(0), to)?;
    meter.wait_for_datagrams(1)?;
    for (round, nodes) in (0..).zip([&[0, 1, 2][..], &[1], &[1, 2], &[0, 1]]) {
        bed.set_endpoints(nodes);
        thread::sleep(Duration::from_micros(200 << (2 * round)));
        bed.cluster.members[0].stop(true)?;
        (0..10).try_for_each(|_| exchange(bed.pod(0), to, b"x").map(drop))?;
        bed.cluster.members[0].start()?;
        let endpoints = 4 * nodes.len();
        bed.cluster.members[0].wait_for("the endpoints", |status| {
            status["services"]["in_force"] == true && status["services"]["endpoints"] == endpoints
        })?;
        let last = bed.pods[2].addresses[0].to_string();
        bed.wait_for_element("map endpoints4", &last, nodes.contains(&2))?;
    }
    let loss = meter.stop()?;
    ensure!(loss.lost.is_empty(), "{loss:?}");
    Ok(())
}

/// `nftables.service` and administrators save and load all tables. One that `nft` cannot parse would prevent that for the others too.
/// There is no affinity, because `nft` 1.0.6 aborts at an `update` of a map to an IPv6 address and a port.
pub fn table_can_be_saved_loaded_and_removed() -> Result {
    let mut bed = Testbed::new("")?;
    let mut object = service(&json!({
        "type": "LoadBalancer", "externalTrafficPolicy": "Local",
        "loadBalancerSourceRanges": ["10.32.0.0/16", "fd32::/16"],
    }));
    let balancer_ips = ["203.0.113.1", "2001:db8::1"];
    object["status"] =
        json!({"loadBalancer": {"ingress": balancer_ips.map(|ip| json!({"ip": ip}))}});
    bed.set_endpoints(&[0, 1, 2]);
    bed.objects.set("services", object);
    let endpoints = |bed: &Testbed| -> Result<Vec<_>> {
        let frontends = CLUSTER_IPS.into_iter().chain(balancer_ips);
        let next = |address| {
            wait::until(wait::TIMEOUT, address, || {
                next_endpoint(bed, bed.pod(0), at(address, PORT))
            })
        };
        frontends.map(next).collect()
    };
    endpoints(&bed)?;
    bed.cluster.members[0].stop(false)?;
    sh(
        bed.node(0),
        "(echo delete table inet heddle_services; nft list table inet heddle_services) >/run/saved.nft && nft -f /run/saved.nft",
    )?;
    // Each of the slots is used, so `nft` has kept the byte order of their numbers.
    let mut seen = BTreeSet::new();
    wait::until(wait::TIMEOUT, "all endpoints", || {
        seen.extend(endpoints(&bed)?);
        ensure!(seen.len() == 6, "{seen:?}");
        Ok(())
    })?;
    bed.cluster.members[0].start()?;
    bed.set_endpoints(&[2]);
    wait::until(wait::TIMEOUT, "the last endpoint", || {
        ensure!(endpoints(&bed)? == bed.pods[2].addresses.repeat(2));
        Ok(())
    })?;

    let restart_with = |bed: &mut Testbed, value: bool| -> Result {
        bed.cluster.members[0].stop(false)?;
        sh(
            bed.node(0),
            &format!("sed -i 's/^services = .*/services = {value}/' /etc/heddle/heddle.toml"),
        )?;
        let member = &mut bed.cluster.members[0];
        member.start()?;
        let status = member.wait_for("readiness", |status| status["ready"] == true)?;
        ensure!(status["services"].is_object() == value, "{status}");
        ensure!(ruleset(bed.node(0))?.contains("heddle_services") == value);
        Ok(())
    };
    restart_with(&mut bed, false)?;
    let member = &bed.cluster.members[0];
    expect_output(member, "services", false, &["set \"services\" to true"])?;
    let findings = findings(member)?;
    let text = "kube-proxy: its rules are missing and \"services\" is false, so Services are unreachable from this node";
    ensure!(
        findings.len() == 1 && findings[0]["text"] == text,
        "{findings:?}"
    );

    restart_with(&mut bed, true)?;
    endpoints(&bed)?;
    bed.cluster.members[0].stop(false)?;
    let member = &bed.cluster.members[0];
    member.delete_pod(&bed.pods[0].pod)?;
    member.heddle("cleanup").ok()?;
    let left = ruleset(bed.node(0))? + &sh(bed.node(0), "ls /var/lib/heddle 2>/dev/null || true")?;
    ensure!(
        !left.contains("heddle_services") && !left.contains("proxy"),
        "{left}"
    );
    Ok(())
}
