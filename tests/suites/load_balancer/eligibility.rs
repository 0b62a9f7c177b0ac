//! Which nodes may hold an address, and which should.
use std::thread::sleep;
use std::time::Duration;

use anyhow::ensure;
use lab::inspect::sh;
use lab::{Result, wait};
use serde_json::json;

use super::segment::{ADDRESSES, Segment};
use crate::services::slices::{Endpoint, set_slices};

/// Longer than a node keeps an address for which it is not eligible.
const HANDOVER: Duration = Duration::from_secs(3);

pub fn draining_pod_and_cordoned_node_keep_an_address_until_another_can_serve() -> Result {
    let segment = Segment::new()?;
    segment.set_policy("Local");
    let draining = json!({"ready": false, "serving": true, "terminating": true});
    set_slices(
        &segment.0.objects,
        &[Endpoint(&segment.0.pods[0].addresses, "n1", draining)],
    );
    segment.change_node(0, ["spec", "unschedulable"], json!(true));
    sleep(HANDOVER);
    segment.wait_for_answering(&[0])?;
    assert_eq!(segment.holder()?, 0);

    segment.0.set_endpoints(&[0, 1]);
    segment.wait_for_answering(&[1])?;
    segment.until("the announcement", || segment.check_cache(1))
}

pub fn holder_without_the_api_server_hands_over() -> Result {
    let segment = Segment::new()?;
    let holder = segment.holder()?;
    let rule = "table inet test { chain out { type filter hook output priority 0; tcp dport 8000 reject with tcp reset; }; }";
    sh(segment.0.node(holder), &format!("nft '{rule}'"))?;
    // Its acknowledgement of this change breaks the watch.
    segment.0.set_endpoints(&[1 - holder]);
    wait::until(2 * wait::TIMEOUT, "the announcement", || {
        segment.check_cache(1 - holder)
    })?;
    assert_eq!(segment.holder()?, 1 - holder);
    Ok(())
}

pub fn pools_select_nodes_and_interfaces() -> Result {
    let segment = Segment::with_pools(
        "load_balancer.pools = [
            {name = 'edge', addresses = ['192.0.1.200/30'], node_selectors = [{role = 'edge'}], interfaces = ['eth0']},
            {name = 'other', addresses = ['fd00:1::c8/126'], interfaces = ['eth1']}]",
    )?;
    segment
        .0
        .wait_for_event("web", "NotAnnounced", ADDRESSES[0])?;
    for node in [0, 1] {
        segment.change_node(1 - node, ["metadata", "labels"], json!({"role": "other"}));
        segment.change_node(node, ["metadata", "labels"], json!({"role": "edge"}));
        segment.until("the selected node", || {
            ensure!(segment.answering(ADDRESSES[0])? == [node]);
            Ok(())
        })?;
    }
    ensure!(segment.answering(ADDRESSES[1])?.is_empty());
    Ok(())
}

pub fn doctor_names_the_chain_that_blocks_heartbeats() -> Result {
    let segment = Segment::new()?;
    let holder = segment.holder()?;
    let doctor = || segment.0.cluster.members[holder].heddle("doctor").output();
    let output = doctor()?;
    ensure!(!output.stdout.contains("heartbeats"), "{output:?}");
    sh(
        segment.0.node(holder),
        "nft 'table inet test { chain in { type filter hook input priority 0; udp dport 596 drop; }; }'",
    )?;
    let output = doctor()?;
    ensure!(
        !output.status.success()
            && output
                .stdout
                .contains("inet test in: it drops the heartbeats"),
        "{output:?}"
    );
    Ok(())
}
