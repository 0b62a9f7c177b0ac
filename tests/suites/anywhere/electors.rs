//! Electors that move, are lost, and are chosen by the nodes.

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Internet, Member};
use lab::{Result, wait};
use serde_json::Value;

use super::expect_connectivity;
use crate::electors::wait_for_list;
use crate::join::expect_refusal;

pub fn role_follows_the_node_when_its_address_changes() -> Result {
    let internet = Internet::new()?;
    let [mut n1, n2] = pair(&internet, "")?;
    let move_to = |member: &Member, number| {
        sh(
            member.node.space(),
            "ip address flush dev eth0 scope global",
        )?;
        internet.fabric.address(&member.node, 1, number)
    };
    move_to(&n1, 21)?;
    expect_elector(&n2, "n1 192.0.1.21:7946 up")?;

    // The elector restarts at a third address, and its first one has gone to its peer.
    move_to(&n2, 11)?;
    n1.wait_for("the new address", |status| {
        status["peers"]["n2"]["endpoint"] == "192.0.1.11"
    })?;
    n1.stop(false)?;
    move_to(&n1, 31)?;
    expect_elector(&n2, "n1 192.0.1.21:7946 down")?;
    n1.start()?;
    expect_elector(&n2, "n1 192.0.1.31:7946 up")?;
    let state: Value = sh(n2.node.space(), "cat /var/lib/heddle/gossip.json")?.parse()?;
    assert_eq!(state["grants"].as_array().map(Vec::len), Some(0));

    let mut n3 = internet.server("n3", 13)?;
    n3.join(&n2)?;
    expect_connectivity(&[&n1, &n2, &n3])?;
    wait_for_list(&n3, &["n1", "n2", "n3"])
}

/// The range has two node CIDRs, so the third node can only get that of the lost one.
pub fn lost_elector_is_replaced_and_returns() -> Result {
    let internet = Internet::new()?;
    let [n1, n2] = pair(&internet, "--cidr 10.32.0.0/23")?;
    let [lost, kept] = [
        n1.status()?["pod_cidrs"].take(),
        n2.status()?["pod_cidrs"].take(),
    ];
    internet.fabric.plugged(&n1.node, false)?;
    expect_elector(&n2, "n1 192.0.1.11:7946 down")?;
    expect_refusal(&n2, "electors set n2", "electors set --force")?;
    expect_refusal(
        &n2,
        "electors set --force n1 n2",
        "no gossip from 192.0.1.11",
    )?;
    let output = n2.heddle("electors set --force n2").output()?;
    ensure!(
        output.status.success()
            && output
                .stderr
                .contains("both parts can give away the same subnet"),
        "{output:?}"
    );

    let mut n3 = internet.server("n3", 13)?;
    n3.join(&n2)?;
    let is_exhausted = |status: &Value| {
        status["problems"]
            .to_string()
            .contains("are owned by other nodes")
    };
    n3.wait_for("the reservation for n1", is_exhausted)?;
    // The probes need longer than the electors to miss a node.
    n2.wait_for("the loss of n1", |status| {
        ["unreachable", "down"]
            .iter()
            .any(|state| status["peers"]["n1"]["state"] == *state)
    })?;
    n2.heddle("forget n1").ok()?;
    n3.stop(false)?;
    n3.start()?;
    assert_eq!(n3.wait_ready(1)?["pod_cidrs"], lost);

    internet.fabric.plugged(&n1.node, true)?;
    n1.wait_for("the removal", |status| {
        status["problems"].to_string().contains("was removed")
    })?;
    assert_eq!(
        [
            n3.wait_ready(1)?["pod_cidrs"].take(),
            n2.wait_ready(1)?["pod_cidrs"].take()
        ],
        [lost, kept]
    );
    Ok(())
}

pub fn three_electors_are_chosen_automatically_until_set_by_hand() -> Result {
    let internet = Internet::new()?;
    let [n1, mut n2] = pair(&internet, "")?;
    let mut n3 = internet.server("n3", 13)?;
    n3.join(&n1)?;
    wait_for_list(&n2, &["n1", "n2", "n3"])?;
    n2.heddle("leave").ok()?;
    wait_for_list(&n3, &["n1"])?;
    n2.join(&n3)?;
    wait_for_list(&n2, &["n1", "n2", "n3"])?;

    let output = n2.heddle("electors set n1 n2 n3").ok()?;
    ensure!(!output.contains("automatically"), "{output}");
    expect_refusal(&n2, "leave", "this node is an elector")
}

fn pair(internet: &Internet, options: &str) -> Result<[Member; 2]> {
    let (mut n1, mut n2) = (internet.server("n1", 11)?, internet.server("n2", 12)?);
    n1.init(options)?;
    n2.join(&n1)?;
    n1.wait_ready(1)?;
    n2.wait_ready(1)?;
    Ok([n1, n2])
}

fn expect_elector(member: &Member, row: &str) -> Result {
    wait::until(wait::TIMEOUT, row, || {
        let output = member.heddle("electors").ok()?;
        ensure!(
            output
                .lines()
                .any(|line| line.split_whitespace().eq(row.split(' '))),
            "{output}"
        );
        Ok(())
    })
}
