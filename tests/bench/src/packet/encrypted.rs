//! WireGuard with Heddle and with flanneld: the cost of a packet, and 1,000 peers. In the emulated machine of `make bench-encryption`, a
//! microsecond of work is 1,000 instructions.
use anyhow::Context;
use lab::{Need, Result};

use super::{TestPath, median, paths};
use crate::flanneld::Backend;
use crate::peers::IDLE;
use crate::row::{Findings, Row};
use crate::times::{MEDIAN, Times};
use crate::{progress, served};

const ROUNDS: usize = 3;
const CONFIGS: [(&str, &str); 3] = [
    ("wg.heddle", "encryption = \"required\""),
    ("Heddle, VXLAN", "routing = \"vxlan\""),
    (
        "Heddle, VXLAN without eBPF",
        "routing = \"vxlan\"\nfast_path = false",
    ),
];

pub fn run() -> Result<Findings> {
    let needs = [
        Need::Link("wireguard"),
        Need::BridgeNetfilter,
        Need::Flannel,
    ];
    if let Some(why) = needs.iter().find_map(|need| need.missing()) {
        return Ok(Findings {
            skipped: vec![format!("encryption (see `make bench-encryption`): {why}")],
            ..Findings::default()
        });
    }
    let rows = packets()?;
    let mut findings = served::compare(&[IDLE], Backend::Wireguard)?;
    findings.rows.extend(rows);
    for row in &mut findings.rows {
        row.id.insert_str(0, "encryption.");
        row.what.insert_str(0, "WireGuard: ");
    }
    Ok(findings)
}

fn packets() -> Result<Vec<Row>> {
    let (mut clusters, mut all) = (Vec::new(), Vec::new());
    for (name, config) in CONFIGS {
        let cluster = paths::heddle(config)?;
        all.push(paths::between_pods(name, &cluster)?);
        clusters.push(cluster);
    }
    let pair = paths::pair()?;
    paths::configure_by_flanneld(&pair, Backend::Wireguard)?;
    paths::enable_br_netfilter(&pair)?;
    all.push(paths::between_pair("flannel's wireguard backend", &pair));

    compare(&all)
}

/// The round trip and one stream on the first path, beside the others.
pub(super) fn compare(all: &[TestPath]) -> Result<Vec<Row>> {
    let mut figures = vec![(Times::default(), Vec::new()); all.len()];
    for round in 1..=ROUNDS {
        progress(&format!("WireGuard: round {round} of {ROUNDS}"));
        for (path, (times, rates)) in all.iter().zip(&mut figures) {
            path.udp(times).context(path.name)?;
            rates.push(path.streams(1).context(path.name)?.gigabits());
        }
    }
    let rows = |id: &str, what: &str, unit, figures: Vec<f64>| {
        let others = all
            .iter()
            .map(|path| path.name)
            .zip(figures.clone())
            .skip(1);
        Row::new(id, what, unit, figures[0])
            .runs(ROUNDS)
            .beside(others)
    };
    let (times, rates) = figures
        .iter()
        .map(|(times, rates)| (times.micros(MEDIAN), median(rates.iter().copied())))
        .unzip();
    Ok([
        rows("udp.p50", "UDP round trip", "µs", times),
        rows("stream", "one TCP stream", "Gbit/s", rates),
    ]
    .concat())
}
