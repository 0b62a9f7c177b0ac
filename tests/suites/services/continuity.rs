//! The table without the daemon, without the API server, and after changes by others.
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use lab::failure::{Failure, ensure_fails};
use lab::inspect::sh;
use lab::kubernetes::ApiResponse;
use lab::{Result, wait};
use serde_json::json;

use super::changes::next_endpoint;
use super::testbed::{CLUSTER_IPS, PORT, Testbed, at, expect_seen_as, service};

fn start_again(bed: &mut Testbed) -> Result {
    let first = &mut bed.cluster.members[0];
    first.start()?;
    first
        .wait_for("readiness", |status| status["ready"] == true)
        .map(drop)
}

fn generation(bed: &Testbed) -> Result<u32> {
    Ok(bed
        .node(0)
        .run(|| netlink::nft::Handle::new()?.generation())?)
}

pub fn table_survives_restarts_drift_and_a_missing_api_server() -> Result {
    let mut bed = Testbed::new("")?;
    let (to, own) = (at(CLUSTER_IPS[0], PORT), Some(bed.pods[0].addresses[0]));
    let mut object = service(
        &json!({"type": "LoadBalancer", "sessionAffinity": "ClientIP", "loadBalancerSourceRanges": ["10.0.0.0/9", "fd00::/9"]}),
    );
    object["status"] =
        json!({"loadBalancer": {"ingress": [{"ip": "203.0.113.1"}, {"ip": "2001:db8::1"}]}});
    bed.set_endpoints(&[1]);
    bed.objects.set("services", object);
    expect_seen_as(bed.pod(0), to, own)?;
    expect_seen_as(
        bed.pod(0),
        at(CLUSTER_IPS[1], PORT),
        Some(bed.pods[0].addresses[1]),
    )?;
    let listing = bed.listing("table")?;
    ensure!(!listing.contains("invalid type"), "{listing}");

    let before = generation(&bed)?;
    bed.cluster.members[0].stop(true)?;
    expect_seen_as(bed.pod(0), to, own)?;
    start_again(&mut bed)?;
    assert_eq!(generation(&bed)?, before);

    // An affinity outlasts a change that happens without the daemon.
    bed.cluster.members[0].stop(false)?;
    bed.set_endpoints(&[1, 2]);
    start_again(&mut bed)?;
    bed.wait_for_element(
        "map endpoints4",
        &bed.pods[2].addresses[0].to_string(),
        true,
    )?;
    bed.wait_for_element("map affinity4", "elements", true)?;
    assert_eq!(
        next_endpoint(&bed, bed.pod(0), to)?,
        bed.pods[1].addresses[0]
    );

    for damage in [
        "flush set inet heddle_services frontends4",
        "flush chain inet heddle_services choose",
        "delete table inet heddle_services",
    ] {
        sh(bed.node(0), &format!("nft {damage}"))?;
        expect_seen_as(bed.pod(0), at("203.0.113.1", PORT), None)?;
        expect_seen_as(bed.pod(0), to, own)?;
    }

    wait::until(wait::TIMEOUT, "the copy on disk", || {
        ensure!(
            bed.node(0)
                .run(|| Path::new("/var/lib/heddle/services.jsonl").exists())
        );
        Ok(())
    })?;
    bed.cluster.members[0].stop(false)?;
    bed.server.respond_with(ApiResponse::Hang);
    for kind in ["services", "endpointslices", "servicecidrs"] {
        bed.objects.hold_lists(kind);
    }
    sh(bed.node(0), "nft flush ruleset")?;
    start_again(&mut bed)?;
    expect_seen_as(bed.pod(0), to, own)?;

    bed.objects.delete("services", "default/web");
    bed.objects.release("services");
    bed.wait_for_element("set frontends4", CLUSTER_IPS[0], false)
}

/// The client has a single port, so each connection meets the conntrack entry of the first attempt.
pub fn stale_conntrack_entries_do_not_block_new_services() -> Result {
    const EXTERNAL_IP: &str = "203.0.113.1";
    let mut bed = Testbed::new("external_ip_ranges = ['203.0.113.0/24', '2001:db8::/32']")?;
    bed.set_endpoints(&[1]);
    bed.objects.set("services", service(&json!({})));
    bed.wait_for_element("set frontends6", CLUSTER_IPS[1], true)?;
    bed.cluster.members[0].stop(true)?;
    sh(bed.node(0), "nft delete table inet heddle_services")?;
    sh(
        bed.pod(0),
        "sysctl net.ipv4.ip_local_port_range='40000 40000'",
    )?;
    for address in CLUSTER_IPS.into_iter().chain([EXTERNAL_IP]) {
        wait::until(wait::TIMEOUT, "the entry of an attempt", || {
            let attempt =
                || TcpStream::connect_timeout(&at(address, PORT), Duration::from_millis(50));
            ensure_fails(bed.pod(0).run(attempt), Failure::TimedOut)?;
            let entries = sh(bed.node(0), &format!("conntrack -L -d {address}"))?;
            ensure!(entries.contains("SYN_SENT"), "{entries}");
            Ok(())
        })?;
    }
    start_again(&mut bed)?;
    for (address, own) in CLUSTER_IPS.into_iter().zip(&bed.pods[0].addresses) {
        expect_seen_as(bed.pod(0), at(address, PORT), Some(*own))?;
    }
    bed.objects
        .set("services", service(&json!({"externalIPs": [EXTERNAL_IP]})));
    expect_seen_as(bed.pod(0), at(EXTERNAL_IP, PORT), None)
}
