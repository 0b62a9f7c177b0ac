//! The latency with a thousand other pods on the bridge.
use anyhow::Context;
use lab::Result;

use super::{Figures, Paths, SIDES, TestPath, paths};
use crate::progress;
use crate::row::{Findings, Row};
use crate::times::MEDIAN;

const PODS: u16 = 1_000;
const ROUNDS: usize = 9;

/// Adds pods to the bridges, and measures the paths through them.
pub fn run(paths: &Paths) -> Result<Findings> {
    progress(&format!("packet: beside {PODS} pods"));
    paths.fill(PODS)?;
    let crowded = [paths::FLANNEL, paths::SLOW, paths::FAST];
    let all = paths.all.iter().filter(|path| crowded.contains(&path.name));
    let mut all: Vec<(&TestPath, Figures)> = all.map(|path| (path, Figures::default())).collect();
    for _ in 0..ROUNDS {
        for (path, figures) in &mut all {
            path.udp(&mut figures.udp).context(path.name)?;
        }
    }
    let mut findings = Findings::default();
    for (ours, id, what, _) in SIDES {
        for (rank, name, title) in [
            (MEDIAN, "p50", "UDP round trip"),
            (99, "p99", "UDP round trip, p99"),
        ] {
            let of = |wanted: &str| {
                let (_, figures) = all.iter().find(|(path, _)| path.name == wanted)?;
                Some(figures.udp.micros(rank))
            };
            let Some(figure) = of(ours) else {
                continue;
            };
            let row = Row::new(
                format!("{id}.crowd.udp.{name}"),
                format!("{title} {what}, {PODS} pods on one"),
                "µs",
                figure,
            );
            let peer = of(paths::FLANNEL).map(|figure| (paths::FLANNEL, figure));
            let rows = row.runs(ROUNDS).beside(peer.into_iter());
            findings.rows.extend(rows);
        }
    }
    Ok(findings)
}
