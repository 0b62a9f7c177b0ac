//! A cluster without traffic. The benchmark `idle` measures its bytes and its wake-ups.

use std::thread::sleep;
use std::time::Duration;

use anyhow::ensure;
use lab::overlay::{Cluster, GOSSIP_KEY};
use lab::probe::Capture;
use lab::{Result, wait};

use super::gossip::ALL_NODES;

/// Each node probes both peers within this time.
const WINDOW: Duration = Duration::from_secs(5);

pub fn idle_cluster_goes_quiet_and_still_detects_a_dead_node() -> Result {
    // With the lab's short quarantine, each node would confirm its claim every second.
    let config = format!("electors = {ALL_NODES:?}\nkeys = [\"{GOSSIP_KEY}\"]");
    let mut cluster = Cluster::new(&config)?;
    cluster.start()?;
    cluster.ready()?;
    // Each late reply on a busy machine is a doubt, which postpones the rest.
    wait::until(wait::TIMEOUT * 5, "a quiet node", || {
        let capture = Capture::start(cluster.fabric.space(), Some("n1"))?;
        sleep(WINDOW);
        let lengths: Vec<_> = capture.stop()?.iter().map(|it| it.length).collect();
        let bytes: usize = lengths.iter().sum();
        ensure!((1..5000).contains(&bytes), "{lengths:?}");
        Ok(())
    })?;
    cluster.members[2].stop(true)?;
    for member in &cluster.members[..2] {
        member.wait_for("n3 as down", |status| {
            status["peers"]["n3"]["state"] == "down"
        })?;
    }
    Ok(())
}
