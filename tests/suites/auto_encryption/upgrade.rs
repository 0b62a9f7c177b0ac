//! Upgrades a cluster with public addresses from the previous release, and returns to it.
use anyhow::ensure;
use lab::overlay::{Cluster, gossip_config};
use lab::probe::Capture;
use lab::releases::{PREVIOUS, Programs};
use lab::{Result, Trust};

use super::witness::plain_packets;
use crate::encryption::changes::Traffic;
use crate::encryption::wait_for_path;

pub fn stays_encrypted_and_has_a_way_back() -> Result {
    let old = Programs::of_release(PREVIOUS)?;
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], ""))?;
    for member in &cluster.members {
        member.node.space().set_trust(Trust::AsConfigured);
        old.install(member)?;
    }
    cluster.start()?;
    cluster.ready()?;
    let pods = cluster.pods()?;

    let capture = Capture::start(cluster.fabric.space(), None)?;
    let traffic = Traffic::start(&pods, 0)?;
    for programs in [Programs::current()?, old] {
        for member in &mut cluster.members {
            member.stop(false)?;
            programs.install(member)?;
            member.start()?;
            member.wait_ready(2)?;
            wait_for_path(member, true)?;
        }
    }
    traffic.expect_no_loss("the upgrade and the way back")?;
    let leaked = plain_packets(capture)?;
    ensure!(leaked.is_empty(), "plain packets: {leaked:?}");
    Ok(())
}
