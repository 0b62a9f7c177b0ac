//! Measures how long `heddle provision` takes when it has nothing to change. It runs against ten
//! hosts and against a single host, over links with added latency.
mod lines;

use std::time::{Duration, Instant};

use anyhow::ensure;
use lab::Result;
use lab::systemd::site::{self, Site, results};

use self::lines::DelayedLines;
use crate::progress;
use crate::release::turns;
use crate::row::{Findings, Row};
use crate::times::{MEDIAN, Times};

const HOSTS: u8 = 10;
/// The added latency in each direction.
const DELAY: Duration = Duration::from_millis(50);
const ROUNDS: u8 = 9;
const DESCRIPTION: &str =
    "--init --set metrics_port=9612 --network back:internal --network pg:5432";

pub fn run() -> Result<Findings> {
    if let Some(why) = site::NEEDS.iter().find_map(|need| need.missing()) {
        return Ok(Findings::skipped(format!("provision: {why}")));
    }
    progress(&format!("provision: {} hosts", HOSTS + 1));
    // The extra host forms the single-host cluster.
    let site = Site::new(HOSTS + 1)?;
    let names: Vec<_> = (1..=HOSTS + 1).map(|it| format!("host{it}")).collect();
    let clusters = <[_; 2]>::from(names.split_at(HOSTS.into()));
    let lines = clusters.map(|hosts| format!("{DESCRIPTION} {}", hosts.join(" ")));
    for line in &lines {
        let output = site.provision(line)?;
        ensure!(output.status.success(), "{output:#?}");
    }

    let _lines = DelayedLines::insert(site.fabric.space(), &names, DELAY)?;
    let mut times = [Times::default(), Times::default()];
    for round in 1..=ROUNDS {
        progress(&format!("provision: round {round} of {ROUNDS}"));
        for side in turns(round) {
            let start = Instant::now();
            let output = site.provision(&lines[side])?;
            times[side].push(start.elapsed());
            let is_unchanged = results(&output).iter().all(|it| *it == "unchanged");
            ensure!(output.status.success() && is_unchanged, "{output:#?}");
        }
    }
    let what = format!("a run with nothing to do on {HOSTS} hosts; floor: on one");
    let row = Row::time("provision.unchanged", what, &times[0], MEDIAN);
    Ok(Findings {
        rows: vec![row.floor(times[1].micros(MEDIAN))],
        ..Findings::default()
    })
}
