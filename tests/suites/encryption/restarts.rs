//! A node that boots, and a daemon that is killed at each step.
use std::fs;
use std::time::Duration;

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::Member;
use lab::probe::{Capture, ping_within};
use lab::{Result, find, wait};

use crate::encryption::faults::{expect_repair, ping_others, send_to_all};
use crate::encryption::{clear_packets, cluster, expect_encrypted, public_key};

/// The node gets new namespaces and its old files, and runs the commands of the systemd units.
pub fn booting_node_sends_no_clear_packets() -> Result {
    let mut cluster = cluster("required")?;
    let mut pods = cluster.pods()?;
    let old = &mut cluster.members[0];
    let key = public_key(old)?;
    old.stop(true)?;
    sh(
        old.node.space(),
        "ip link delete eth0; tar -cf /run/files /etc/heddle /var/lib/heddle",
    )?;
    let files = old.node.run(|| fs::read("/run/files"))?;
    let member = Member::new(&cluster.fabric, "n1", 1, 11, "")?;
    member.node.run(|| fs::write("/run/files", files))?;
    let node = member.node.space().clone();
    sh(&node, "tar -xf /run/files")?;
    cluster.members[0] = member;
    // Unlike a real one, its uplink has a new MAC address.
    for space in [cluster.fabric.space(), cluster.members[1].node.space()] {
        sh(space, "ip neighbour flush all")?;
    }
    let targets = pods[2].addresses.clone();
    let send = || {
        for address in &targets {
            drop(ping_within(&node, *address, Duration::from_millis(200)));
        }
    };

    let capture = Capture::start(cluster.fabric.space(), None)?;
    send();
    ensure!(
        !clear_packets(&capture.stop()?)?.is_empty(),
        "no packet is sent even without barriers"
    );

    let unit = fs::read_to_string(find::workspace().join("conf/heddle-early.service"))?;
    for command in unit
        .lines()
        .filter_map(|line| line.strip_prefix("ExecStart=/usr/local/bin/heddle "))
    {
        cluster.members[0].heddle(command).ok()?;
    }
    let capture = Capture::start(cluster.fabric.space(), None)?;
    send();
    cluster.members[0].start()?;
    send();
    cluster.ready()?;
    pods[0] = cluster.members[0].add_pod("pod")?;
    expect_repair(&pods, "boot")?;
    ensure!(
        public_key(&cluster.members[0])? == key,
        "the key has changed"
    );
    expect_encrypted(capture, "boot")
}

/// Each start finds only the barriers, and is killed one netlink message later, until one has
/// written everything.
pub fn daemon_is_killed_at_each_step_of_its_start() -> Result {
    let mut cluster = cluster("required")?;
    let pods = cluster.pods()?;
    let capture = Capture::start(cluster.fabric.space(), None)?;
    let member = &mut cluster.members[0];
    member.stop(true)?;
    let node = member.node.space().clone();
    for step in 1.. {
        ensure!(step < 1000, "the start does not end");
        let _traffic = send_to_all(&pods)?;
        sh(
            &node,
            "printf 'link delete %s\\n' wg.heddle vxlan.heddle | ip -force -batch - || true; nft delete table inet heddle || true",
        )?;
        let fault = format!("--inject=sendto:signal=KILL:when={step}");
        member.start_by(&["strace", "-Df", "-o/dev/null", "--trace=sendto", &fault])?;
        let is_complete = wait::until(wait::TIMEOUT, "end of the start", || {
            let is_running = member.running()?.is_running();
            let is_complete =
                member.log().contains("updated the nftables table") && ping_others(&pods).is_ok();
            ensure!(is_complete || !is_running, "{}", member.log());
            Ok(is_complete)
        })?;
        if is_complete {
            eprintln!("the start has {step} steps");
            ensure!(step > 20, "the daemon was not killed");
            break;
        }
    }
    expect_encrypted(capture, "interrupted starts")
}
