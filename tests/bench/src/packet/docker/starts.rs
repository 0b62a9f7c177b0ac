//! The section `docker_run`: a new container in an isolated network, beside one on Docker's bridge.
use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Context;
use lab::Result;
use lab::docker::IMAGE;

use super::hosts::{Hosts, OWN_NETWORK, Routing};
use crate::progress;
use crate::release::turns;
use crate::row::{Findings, Row};
use crate::times::{MEDIAN, Times};

const ROUNDS: u8 = 20;
/// The id, the description and the options of each kind of container.
const KINDS: [(&str, &str, &str); 2] = [
    ("plain", "docker run", ""),
    (
        "port",
        "docker run with a published port",
        "--publish 8080:80",
    ),
];
/// All programs finish their work for a container within this time after Docker's command.
const SETTLING: Duration = Duration::from_millis(700);

#[derive(Default)]
struct Samples {
    wall: Times,
    /// The sum for all rounds, because the kernel counts it in ticks.
    cpu: Duration,
}

pub fn run() -> Result<Findings> {
    if let Some(why) = super::missing() {
        return Ok(Findings::skipped(format!("docker_run: {why}")));
    }
    let sides = [
        Hosts::with_heddle(OWN_NETWORK, Routing::Auto)?,
        Hosts::with_bridge()?,
    ];
    let mut findings = Findings::default();
    for (id, what, options) in KINDS {
        // The first such container can create a bridge or tables.
        for hosts in &sides {
            Samples::default().measure(hosts, options)?;
        }
        let mut samples: [Samples; 2] = Default::default();
        for round in 1..=ROUNDS {
            progress(&format!("{what}: round {round} of {ROUNDS}"));
            for side in turns(round) {
                samples[side].measure(&sides[side], options)?;
            }
        }
        let mut add_row = |unit_id: &str, title: &str, micros: fn(&Samples) -> f64| {
            let id = format!("docker_run.{id}.{unit_id}");
            let row = Row::new(id, format!("{what}: {title}"), "µs", micros(&samples[0]));
            let row = row.peer("Docker bridge", micros(&samples[1]));
            findings.rows.push(row.runs(ROUNDS.into()));
        };
        add_row("wall", "duration", |samples| samples.wall.micros(MEDIAN));
        add_row("cpu", "CPU time", |samples| {
            samples.cpu.as_secs_f64() * 1e6 / f64::from(ROUNDS)
        });
    }
    Ok(findings)
}

impl Samples {
    fn measure(&mut self, hosts: &Hosts, options: &str) -> Result {
        let docker = hosts.first_engine();
        let (start, before) = (Instant::now(), machine_cpu_time()?);
        docker.run(&format!(
            "run --detach --name new --network {OWN_NETWORK} {options} {IMAGE} sleep 600"
        ))?;
        self.wall.push(start.elapsed());
        sleep(SETTLING);
        self.cpu += machine_cpu_time()? - before;
        docker.run("rm --force new")?;
        sleep(SETTLING);
        Ok(())
    }
}

/// The time for which the processors have worked, see proc_stat(5).
fn machine_cpu_time() -> Result<Duration> {
    /// The columns `user`, `nice`, `system`, `irq` and `softirq`.
    const BUSY: [usize; 5] = [1, 2, 3, 6, 7];
    const TICK: Duration = Duration::from_millis(10);
    let stat = fs::read_to_string("/proc/stat")?;
    let fields = Vec::from_iter(stat.split_whitespace());
    let ticks = BUSY.into_iter().map(|column| -> Result<u32> {
        Ok(fields
            .get(column)
            .context("malformed /proc/stat")?
            .parse()?)
    });
    Ok(TICK * ticks.sum::<Result<u32>>()?)
}
