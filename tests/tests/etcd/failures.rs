//! Failures of etcd: single members, the whole cluster, and lost history.
use std::time::Duration;

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::Member;
use lab::wait::TIMEOUT;
use lab::{Fabric, Result, soak, wait};

use crate::etcd::registrations::Registrations;
use crate::etcd::store::Store;
use crate::etcd::{cluster, config, ping_all};

/// The leader is killed, then another member is separated from the others. A new node still joins, and all nodes learn about it.
pub fn members_fail_one_after_the_other() -> Result {
    let (mut cluster, mut store) = cluster(3, "")?;
    cluster.start()?;
    cluster.ready()?;
    let claims = store.claims(0)?;
    let leader = store.leader()?;
    store.kill(leader);
    let mut fourth = Member::new(&cluster.fabric, "n4", 2, 14, &config(&store, ""))?;
    fourth.start()?;
    fourth.wait_ready(3)?;
    for member in &cluster.members {
        member.wait_ready(3)?;
    }

    // The separated member still accepts connections of the nodes.
    store.start()?;
    let separated = store.leader()?;
    let node = &store.members[separated].node;
    let rule = "type filter hook prerouting priority 0; tcp dport 2380 drop; tcp sport 2380 drop;";
    sh(
        node.space(),
        &format!("nft 'table inet cut {{ chain c {{ {rule} }}; }}'"),
    )?;
    let mut fifth = Member::new(&cluster.fabric, "n5", 2, 15, &config(&store, ""))?;
    fifth.start()?;
    for member in cluster.members.iter().chain([&fourth, &fifth]) {
        // Nodes test a watch after a minute without a message, which is longer than one wait.
        let wait = || member.wait_ready(4);
        wait()
            .or_else(|_| wait())
            .or_else(|_| wait())
            .or_else(|_| wait())?;
    }
    let now = store.claims((separated + 1) % 3)?;
    ensure!(
        claims.iter().all(|claim| now.contains(claim)),
        "{claims:?} {now:?}"
    );
    ensure!(now.len() == 10, "{now:?}");
    Ok(())
}

/// While all members are down, a node reboots and gets new pods. After that, the nodes continue although etcd has lost its history, and then all of
/// its data.
pub fn nodes_work_without_etcd() -> Result {
    let (mut cluster, mut store) = cluster(3, "")?;
    cluster.start()?;
    cluster.ready()?;
    let pods = cluster.pods()?;
    let claims = store.claims(0)?;
    // The last list of nodes is written after two seconds.
    let third = &cluster.members[2];
    wait::until(TIMEOUT, "list of nodes on disk", || {
        let stored = sh(third.node.space(), "cat /var/lib/heddle/etcd-nodes.json")?;
        ensure!(stored.contains("n1") && stored.contains("n2"), "{stored}");
        Ok(())
    })?;

    (0..3).for_each(|member| store.kill(member));
    let third = &mut cluster.members[2];
    third.stop(true)?;
    sh(
        third.node.space(),
        "ip link delete vxlan.heddle; ip nexthop flush protocol 176; nft flush ruleset; rm -r /run/heddle",
    )?;
    third.start()?;
    third.wait_ready(2)?;
    third.add_pod("new")?;
    ping_all(&pods)?;
    third.wait_for("the warning", |status| {
        status["warnings"]
            .to_string()
            .contains("etcd has been unavailable since")
    })?;
    if soak::is_on() {
        std::thread::sleep(Duration::from_secs(120));
        ping_all(&pods)?;
        cluster.ready()?;
    }

    store.start()?;
    for _ in 0..3 {
        store.ctl(0, "put /registry/x 1")?;
    }
    let revision = store.ctl(0, "get x --write-out json")?;
    let revision: serde_json::Value = serde_json::from_str(&revision)?;
    store.ctl(0, &format!("compaction {}", revision["header"]["revision"]))?;
    let mut fourth = Member::new(&cluster.fabric, "n4", 2, 14, &config(&store, ""))?;
    fourth.start()?;
    fourth.wait_ready(3)?;
    for member in &cluster.members {
        member.wait_ready(3)?;
    }
    ensure!(store.claims(0)?.len() == 8);

    (0..3).for_each(|member| store.kill(member));
    for member in &store.members {
        sh(member.node.space(), "rm -r /var/lib/etcd")?;
    }
    store.start()?;
    wait::until(TIMEOUT, "claims of all nodes", || {
        let now = store.claims(0)?;
        ensure!(
            now.len() == 8 && claims.iter().all(|claim| now.contains(claim)),
            "{now:?}"
        );
        Ok(())
    })?;
    for member in &cluster.members {
        member.wait_ready(3)?;
    }
    ping_all(&pods)
}

/// Nodes register although each write takes long, and while single members do not respond.
pub fn slow_disks_only_delay_changes() -> Result {
    let timeout = TIMEOUT * 6;
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let store = Store::on_slow_disks(&fabric, 3)?;
    let mut registrations = Registrations::new(&fabric, 20)?;
    let endpoints = store.endpoints();
    registrations.start(&endpoints, 10)?;
    registrations.wait_until_complete(timeout)?;
    registrations.start(&endpoints, 10)?;
    for index in 0..3 {
        store.pause(index, true)?;
        std::thread::sleep(Duration::from_millis(500));
        store.pause(index, false)?;
    }
    registrations.wait_until_complete(timeout)
}
