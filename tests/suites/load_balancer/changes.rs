//! Changes of the objects, of the kernel and of the configuration.
use std::fs;

use anyhow::{Context, ensure};
use lab::Result;
use lab::failure::{Failure, ensure_fails};
use lab::inspect::{ip_one, ruleset, sh};
use lab::probe::{TcpEcho, exchange};
use serde_json::json;

use super::segment::{ADDRESSES, POOL, Segment};
use crate::services::testbed::at;

const TABLE: &str = "heddle_load_balancer";

pub fn holder_follows_endpoints_and_labels() -> Result {
    let segment = Segment::new()?;
    segment.set_policy("Local");
    for node in [0, 1] {
        segment.0.set_endpoints(&[node]);
        segment.wait_for_answering(&[node])?;
        segment.holder()?;
    }
    segment.0.set_endpoints(&[2]);
    segment.wait_for_answering(&[])?;
    segment.0.cluster.members[0].wait_for("the warning", |status| {
        status["warnings"]
            .to_string()
            .contains("no node of the segment is eligible")
    })?;

    segment.0.set_endpoints(&[0, 1]);
    let holder = segment.holder()?;
    segment.change_node(
        holder,
        ["metadata", "labels"],
        json!({"node.kubernetes.io/exclude-from-external-load-balancers": ""}),
    );
    segment.wait_for_answering(&[1 - holder])?;
    segment.0.objects.delete("services", "default/web");
    segment.wait_for_answering(&[])
}

pub fn drift_is_repaired_and_everything_is_removed() -> Result {
    let mut segment = Segment::new()?;
    let holder = segment.holder()?;
    let node = segment.0.node(holder).clone();
    sh(
        &node,
        &format!(
            "nft delete table inet {TABLE}; ip address delete {}/32 dev eth0; ip address delete {}/128 dev eth0",
            ADDRESSES[0], ADDRESSES[1]
        ),
    )?;
    segment.until("the table", || {
        ensure!(ruleset(&node)?.contains(TABLE));
        Ok(())
    })?;
    assert_eq!(segment.holder()?, holder);

    for router in ["192.0.1.1", "fd00:1::1"] {
        let route = ip_one(&node, &format!("route get {router}"))?;
        ensure!(
            ADDRESSES.iter().all(|address| route["prefsrc"] != *address),
            "{route}"
        );
    }
    let _server = TcpEcho::start(&node, at("0.0.0.0", 2222))?;
    exchange(
        segment.client(),
        at(&format!("192.0.1.1{}", holder + 1), 2222),
        b"x",
    )?;
    ensure_fails(
        exchange(segment.client(), at(ADDRESSES[0], 2222), b"x"),
        Failure::Refused,
    )
    .context("a port of the node is open at the address")?;

    let member = &mut segment.0.cluster.members[holder];
    member.stop(false)?;
    member.node.run(|| {
        let config = fs::read_to_string("/etc/heddle/heddle.toml")?;
        fs::write("/etc/heddle/heddle.toml", config.replace(POOL, ""))
    })?;
    member.start()?;
    member.wait_ready(2)?;
    ensure!(
        !ruleset(&node)?.contains(TABLE) && !segment.answering(ADDRESSES[0])?.contains(&holder)
    );

    let other = 1 - holder;
    segment.wait_for_answering(&[other])?;
    let member = &mut segment.0.cluster.members[other];
    member.stop(false)?;
    member.start_with_capabilities(&["NET_ADMIN", "NET_BIND_SERVICE"])?;
    member.wait_for("the missing capability", |status| {
        status["warnings"].to_string().contains("gratuitous ARP")
    })?;
    member.stop(false)?;
    member.delete_pod(&segment.0.pods[other].pod)?;
    member.heddle("cleanup").ok()?;
    ensure!(!ruleset(segment.0.node(other))?.contains(TABLE));
    for address in ADDRESSES {
        ensure!(segment.answering(address)?.is_empty());
    }
    Ok(())
}
