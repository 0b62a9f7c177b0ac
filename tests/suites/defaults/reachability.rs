//! Checks who can reach the containers by default, and over which path.

use std::thread;
use std::time::Duration;

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Cluster, NODES};
use lab::probe::{LossMeter, UdpEcho};
use lab::{Result, wait};

use super::restart;
use crate::host::access::{expect_closed, expect_open, routed_server};
use crate::host::{single_node, start};

pub fn outsiders_are_refused_until_they_are_listed() -> Result {
    for config in ["", "direct_access = []\nrouting = \"native\""] {
        let mut cluster = single_node(config)?;
        start(&mut cluster)?;
        let (web, _server) = routed_server(&cluster)?;
        let (outsider, member) = (cluster.fabric.space(), &mut cluster.members[0]);
        for &address in &web.addresses {
            expect_closed(outsider, (address, 80))?;
        }
        wait::until(wait::TIMEOUT, "the doctor's advice", || {
            let report = member.heddle("doctor").output()?.stdout;
            ensure!(report.contains("add their network to"), "{report}");
            Ok(())
        })?;

        restart(
            member,
            r#"/^direct_access/d; $a direct_access = ["0.0.0.0/0", "::/0"]"#,
        )?;
        for &address in &web.addresses {
            expect_open(outsider, (address, 80))?;
        }
    }
    Ok(())
}

/// The path to the peer must stay VXLAN after a restart, and after the kernel's state is lost, as
/// it would be in a reboot.
pub fn filtered_direct_path_is_not_tried_again() -> Result {
    let mut cluster = Cluster::new("membership = \"static\"")?;
    cluster.members.truncate(2);
    cluster.write_nodes(&NODES[..2])?;
    filter_direct_paths(&cluster)?;
    start(&mut cluster)?;
    for (member, peer) in cluster.members.iter().zip(["n2", "n1"]) {
        member.wait_for("VXLAN", |status| status["peers"][peer]["path"] == "vxlan")?;
    }
    let pods = cluster.pods()?;
    let echo = UdpEcho::start(pods[1].pod.space(), (pods[1].addresses[0], 0).into())?;
    let meter = LossMeter::start(pods[0].pod.space(), echo.address())?;
    let member = &mut cluster.members[0];
    restart(member, "")?;
    thread::sleep(Duration::from_secs(1));
    let lost = meter.stop()?.lost;
    ensure!(lost.is_empty(), "{} datagrams were lost", lost.len());

    member.stop(false)?;
    sh(member.node.space(), "ip link delete vxlan.heddle")?;
    member.start()?;
    let status = member.wait_for("a path", |status| status["peers"]["n2"]["path"].is_string())?;
    assert_eq!(status["peers"]["n2"]["path"], "vxlan");
    Ok(())
}

/// Makes the switches drop packets with pod addresses, as the networks of clouds do.
pub fn filter_direct_paths(cluster: &Cluster) -> Result {
    let script = "nft add table bridge cloud
         nft 'add chain bridge cloud ports { type filter hook forward priority 0; }'
         nft add rule bridge cloud ports ip saddr 10.32.0.0/16 drop
         nft add rule bridge cloud ports ip6 saddr fd32::/48 drop";
    sh(cluster.fabric.space(), script).map(drop)
}

pub fn static_cluster_needs_no_cluster_cidrs() -> Result {
    for config in ["", "masquerade = false"] {
        let mut cluster = Cluster::new(&format!("membership = \"static\"\n{config}"))?;
        for member in &cluster.members {
            sh(
                member.node.space(),
                "sed -i /^cluster_cidrs/d /etc/heddle/heddle.toml",
            )?;
        }
        cluster.write_nodes(&NODES)?;
        cluster.start()?;
        cluster.ready()?;
        let pods = cluster.pods()?;
        wait::until(wait::TIMEOUT, "echo of all pods", || {
            lab::overlay::ping_all(&pods)
        })?;
    }
    Ok(())
}
