//! What the validation of sources costs a packet between pods of two nodes on the slow path. The fast path bypasses it.
use anyhow::Context;
use lab::Result;
use lab::inspect::sh;
use lab::overlay::Cluster;

use super::paths::{self, Families};
use crate::progress;
use crate::row::{Findings, Row};
use crate::times::{MEDIAN, Times};

/// More than for other paths, because the difference is small.
const ROUNDS: usize = 50;
const WITH: &str = "Heddle";
const WITHOUT: &str = "without checks";

pub fn run() -> Result<Findings> {
    let [with, without] = compare()?;
    let what = "UDP round trip with validation of sources, without eBPF";
    let row = Row::new("checks.slow.udp.p50", what, "µs", with);
    Ok(Findings {
        rows: vec![row.runs(ROUNDS).peer(WITHOUT, without)],
        ..Findings::default()
    })
}

/// Compares two clusters. In one of them, VXLAN packets are accepted from peers only, and there is no other rule for sources.
fn compare() -> Result<[f64; 2]> {
    let mut sides = Vec::new();
    for name in [WITH, WITHOUT] {
        let cluster = paths::heddle(Families::Both, "routing = \"vxlan\"\nfast_path = false")?;
        let path = paths::between_pods(name, &cluster)?;
        for member in &cluster.members {
            // A running daemon would restore the rules, and uses the processor.
            member.pause(true)?;
        }
        if name == WITHOUT {
            remove_checks(&cluster)?;
        }
        sides.push((cluster, path, Times::default()));
    }
    for round in 1..=ROUNDS {
        progress(&format!("checks: round {round} of {ROUNDS}"));
        for (_, path, times) in &mut sides {
            path.udp(times).context(path.name)?;
        }
    }
    for (cluster, ..) in &mut sides {
        for member in &mut cluster.members {
            member.pause(false)?;
            member.stop(false)?;
        }
    }
    Ok([0, 1].map(|side: usize| sides[side].2.micros(MEDIAN)))
}

/// Removes the rules of the nodes and of the pods' links, except for that of VXLAN packets.
fn remove_checks(cluster: &Cluster) -> Result {
    for member in &cluster.members {
        sh(
            member.node.space(),
            "for chain in source-check from-pods from-uplink; do nft flush chain inet heddle $chain; done\n\
             nft add rule inet heddle source-check udp dport 8472 jump vxlan-peers\n\
             nft delete table bridge heddle_cni",
        )?;
    }
    Ok(())
}
