//! Compares the costs of paths to within a percent, also on a machine whose speed changes.
//!
//! One pinned thread is client and server, so its CPU time contains the whole way of a packet.
//! nginx shares that thread's CPU, and its time is added. In each round, every path gets a burst of
//! about a millisecond, in random order.
mod nginx;
mod work;

use std::thread;
use std::time::Duration;

use anyhow::Context;
use lab::{Need, Random, Result};
use netlink::sysctl;
use nix::sched::{CloneFlags, setns};
use nix::time::ClockId;

use self::nginx::Nginx;
use self::work::Operation;
pub use self::work::Work;
use super::TestPath;
use crate::emulator;
use crate::row::{Findings, KILO_INSTRUCTIONS, Row};

/// What most programs send, each with its number of rounds.
const EVERYDAY_WORKS: [(Work, usize); 5] = [
    (Work::RareConnection, 400),
    (Work::IdleRoundTrip, 400),
    (Work::Query, 400),
    (Work::Http, 400),
    (Work::HttpKeepAlive, 400),
];

/// A path, with the beginning of its id and the end of its description.
pub struct Entry {
    pub id: String,
    pub what: String,
    pub path: TestPath,
}

/// `works`, followed by the everyday ones. `findings` gets the reason if some cannot run.
pub fn with_everyday_works(works: &[(Work, usize)], findings: &mut Findings) -> Vec<(Work, usize)> {
    let mut all = [works, &EVERYDAY_WORKS].concat();
    if let Some(why) = Need::Program("nginx").missing() {
        findings.skipped.push(format!("nginx: {why}"));
        all.retain(|(work, _)| !work.needs_nginx());
    }
    all
}

/// A row for each work and entry. Each work comes with its number of rounds.
pub fn compare(peer: &TestPath, entries: &[Entry], works: &[(Work, usize)]) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for &(work, rounds) in works {
        rows.extend(compare_work(peer, entries, work, rounds)?);
    }
    Ok(rows)
}

/// The peer's figure is its median, and an entry's is that times the median of the rounds' ratios.
fn compare_work(peer: &TestPath, entries: &[Entry], work: Work, rounds: usize) -> Result<Vec<Row>> {
    // WireGuard encrypts in workers of the kernel, which only the emulator's clock includes.
    let (clock, unit) = if emulator::is_inside() {
        (ClockId::CLOCK_MONOTONIC, KILO_INSTRUCTIONS)
    } else {
        (ClockId::CLOCK_THREAD_CPUTIME_ID, "µs")
    };
    let others = entries.iter().map(|entry| &entry.path);
    let paths: Vec<_> = [peer].into_iter().chain(others).collect();
    let costs = peer.near_end(|| take_turns(&paths, work, rounds, clock))?;
    let baseline = &costs[0];
    let figure = median(baseline.iter().copied());
    let (id, title) = work.names();
    let rows = entries.iter().zip(&costs[1..]).map(|(entry, costs)| {
        let ratios = costs
            .iter()
            .zip(baseline)
            .map(|(ours, theirs)| ours / theirs);
        let id = format!("{}.{id}", entry.id);
        Row::new(
            id,
            format!("{title} {}", entry.what),
            unit,
            figure * median(ratios),
        )
        .peer(peer.name, figure)
        .runs(rounds)
    });
    Ok(rows.collect())
}

/// For each path, the cost of one operation in each round, in microseconds.
fn take_turns(
    paths: &[&TestPath],
    work: Work,
    rounds: usize,
    clock: ClockId,
) -> Result<Vec<Vec<f64>>> {
    let mut runners = paths
        .iter()
        .map(|path| Runner::new(path, work, clock).context(path.name))
        .collect::<Result<Vec<_>>>()?;
    let mut random = Random::new(1);
    let warm_up = rounds / 5;
    for round in 0..warm_up + rounds {
        for runner in random.shuffled(&mut runners) {
            let cost = runner.burst(work.burst()).context(runner.path.name)?;
            if round >= warm_up {
                runner.costs.push(cost.as_secs_f64() * 1e6);
            }
        }
        if let Some(pause) = work.pause() {
            thread::sleep(pause);
        }
    }
    Ok(runners.into_iter().map(|runner| runner.costs).collect())
}

struct Runner<'a> {
    path: &'a TestPath,
    operation: Operation,
    /// Their sum is the cost.
    clocks: Vec<ClockId>,
    costs: Vec<f64>,
    _nginx: Option<Nginx>,
}

impl<'a> Runner<'a> {
    fn new(path: &'a TestPath, work: Work, clock: ClockId) -> Result<Self> {
        // BBR sends from timers, outside the measured thread.
        for pod in [&path.from, &path.to] {
            pod.run(|| sysctl::set("net/ipv4/tcp_congestion_control", "reno"))?;
        }
        setns(path.from.net(), CloneFlags::CLONE_NEWNET)?;
        let (operation, nginx) = work.prepare(path)?;
        let mut clocks = vec![clock];
        if let Some(nginx) = &nginx {
            clocks.push(nginx.cpu_clock()?);
        }
        Ok(Self {
            path,
            operation,
            clocks,
            costs: Vec::new(),
            _nginx: nginx,
        })
    }

    /// The cost of one of `count` operations. A further one warms the caches before them.
    fn burst(&mut self, count: u32) -> Result<Duration> {
        setns(self.path.from.net(), CloneFlags::CLONE_NEWNET)?;
        (self.operation)()?;
        let start = self.now()?;
        for _ in 0..count {
            (self.operation)()?;
        }
        Ok((self.now()? - start) / count)
    }

    fn now(&self) -> nix::Result<Duration> {
        let times = self.clocks.iter().map(|clock| clock.now());
        times.map(|time| time.map(Duration::from)).sum()
    }
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut sorted: Vec<f64> = values.collect();
    sorted.sort_by(f64::total_cmp);
    sorted[sorted.len() / 2]
}
