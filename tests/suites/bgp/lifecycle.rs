//! The routes of a node stay as long as it works, and no longer.
use anyhow::ensure;
use lab::inspect::{monitor, sh};
use lab::overlay::{Cluster, Member};
use lab::{Result, wait};
use nix::sys::signal::SIGHUP;
use serde_json::Value;

use crate::bgp::router::{
    ASN, Bird, Frr, ROUTER_ASN, TIMEOUT, prepared_nodes, wait_for_announcement, wait_for_routes,
};

/// No timer of the router removes routes while a case runs.
const LONG_RESTART: &str = "restart_seconds = 4095\nhold_seconds = 0\n";
const REBOOT: &str = "rm -r /run/heddle; cat /proc/sys/kernel/random/uuid >/run/boot_id
    mount --bind /run/boot_id /proc/sys/kernel/random/boot_id";

pub fn bird_keeps_routes_through_reboots_and_reloads() -> Result {
    let cluster = with_bfd()?;
    let bird = Bird::documented(&cluster)?;
    expect_routes_to_stay(cluster, || {
        Ok(bird.show("bfd sessions")?.contains("255.000"))
    })
}

pub fn frr_keeps_routes_through_reboots_and_reloads() -> Result {
    let cluster = with_bfd()?;
    let frr = Frr::start(&cluster)?;
    expect_routes_to_stay(cluster, || {
        Ok(frr.show("bfd peers")?.contains("multiplier: 255"))
    })
}

fn with_bfd() -> Result<Cluster> {
    prepared_nodes(ROUTER_ASN, |_| {
        format!("{LONG_RESTART}bfd_milliseconds = 2500\n")
    })
}

/// `is_retained` tells whether the router has a BFD session with the largest multiplier.
fn expect_routes_to_stay(mut cluster: Cluster, is_retained: impl Fn() -> Result<bool>) -> Result {
    let has_bfd = |status: &Value| status["bgp"][0]["bfd"] == "up";
    cluster.members[0].start()?;
    wait_for_routes(&cluster, &[1])?;
    let changes = monitor(cluster.fabric.space(), "ip monitor route")?;
    let member = &mut cluster.members[0];
    member.wait_for("BFD", has_bfd)?;

    member.stop(false)?;
    sh(member.node.space(), REBOOT)?;
    member.start()?;
    // The next restart comes as early as possible, before the first routes if the router is slow.
    member.wait_for("session", |status| {
        status["bgp"][0]["state"] == "established"
    })?;
    member.stop(false)?;
    member.start()?;
    wait_for_announcement(member)?;
    member.wait_for("BFD after the reboot", has_bfd)?;

    reload(member, "/^bfd_milliseconds/d")?;
    let status = wait_for_announcement(member)?;
    ensure!(status["bgp"][0]["bfd"].is_null(), "{status:#}");
    wait::until(TIMEOUT, "retained BFD session", || {
        ensure!(is_retained()?);
        Ok(())
    })?;
    let changes = changes.log()?;
    ensure!(!changes.contains("Deleted"), "{changes}\n{}", member.log());
    Ok(())
}

/// FRR does not connect while it keeps the routes of a restarted neighbor.
pub fn passive_node_returns_after_a_restart_and_a_reboot() -> Result {
    let mut cluster = prepared_nodes(ROUTER_ASN, |_| format!("{LONG_RESTART}passive = true"))?;
    cluster.members[0].start()?;
    cluster.members[0].wait_for("warning", |status| {
        status["warnings"]
            .to_string()
            .contains("192.0.1.1: it has not connected")
    })?;
    let config = format!(
        "router bgp {ROUTER_ASN}\n no bgp ebgp-requires-policy\n neighbor 192.0.1.11 remote-as {ASN}\n \
         neighbor 192.0.1.11 timers connect 1\n address-family ipv6\n  neighbor 192.0.1.11 activate\n"
    );
    let _frr = Frr::with(cluster.fabric.space(), &config)?;
    wait_for_routes(&cluster, &[1])?;
    let changes = monitor(cluster.fabric.space(), "ip monitor route")?;
    let member = &mut cluster.members[0];
    for script in ["true", REBOOT] {
        member.stop(false)?;
        sh(member.node.space(), script)?;
        member.start()?;
        wait_for_announcement(member)?;
    }
    let changes = changes.log()?;
    ensure!(!changes.contains("Deleted"), "{changes}");
    Ok(())
}

pub fn bird_removes_routes_of_nodes_that_leave() -> Result {
    let cluster = prepared_nodes(ROUTER_ASN, |_| {
        format!("{LONG_RESTART}password = \"router secret\"")
    })?;
    let _bird = Bird::start(&cluster, ROUTER_ASN, "password \"router secret\";")?;
    expect_routes_to_go(cluster)
}

pub fn frr_removes_routes_of_nodes_that_leave() -> Result {
    let cluster = with_bfd()?;
    let _frr = Frr::start(&cluster)?;
    expect_routes_to_go(cluster)
}

fn expect_routes_to_go(mut cluster: Cluster) -> Result {
    cluster.start()?;
    wait_for_routes(&cluster, &[1, 2, 3])?;
    reload(&cluster.members[0], r"/^\[bgp\]/,$d")?;
    wait_for_routes(&cluster, &[2, 3])?;

    // What the unit does when the system is stopping.
    let member = &mut cluster.members[1];
    sh(member.node.space(), ": >/run/heddle/shutdown")?;
    member.stop(false)?;
    wait_for_routes(&cluster, &[3])?;

    let member = &mut cluster.members[2];
    member.stop(false)?;
    let stored = sh(member.node.space(), "cat /var/lib/heddle/bgp.json")?;
    ensure!(!stored.contains("router secret"), "{stored}");
    member.heddle("cleanup").ok()?;
    wait_for_routes(&cluster, &[])
}

/// The router has one session with the node, whichever of its addresses the node uses.
pub fn another_address_of_the_router_keeps_the_routes() -> Result {
    let mut cluster = prepared_nodes(ROUTER_ASN, |_| LONG_RESTART.to_owned())?;
    sh(
        cluster.fabric.space(),
        "ip address add 192.0.1.2/24 dev sw1",
    )?;
    let _bird = Bird::start(&cluster, ROUTER_ASN, "")?;
    cluster.members[0].start()?;
    wait_for_routes(&cluster, &[1])?;
    let changes = monitor(cluster.fabric.space(), "ip monitor route")?;
    let member = &cluster.members[0];
    reload(member, r#"s/"192.0.1.1"/"192.0.1.2"/"#)?;
    wait::until(TIMEOUT, "end of the former session", || {
        ensure!(member.log().contains("former BGP peer has ended"));
        Ok(())
    })?;
    wait_for_announcement(member)?;
    let changes = changes.log()?;
    ensure!(!changes.contains("Deleted"), "{changes}");
    Ok(())
}

/// Edits the configuration with sed(1), and returns when the old daemon has ended.
fn reload(member: &Member, edit: &str) -> Result {
    let since = wait_for_announcement(member)?["bgp"][0]["since"].clone();
    sh(
        member.node.space(),
        &format!("sed -i '{edit}' /etc/heddle/heddle.toml"),
    )?;
    member.running()?.signal(SIGHUP)?;
    member
        .wait_for("reload", |status| status["bgp"][0]["since"] != since)
        .map(drop)
}
