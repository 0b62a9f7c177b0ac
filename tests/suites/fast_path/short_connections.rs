//! Runs the same random TCP connections in two clusters, one with the fast path and one without,
//! and compares what the clients and servers observe.
//!
//! Each seed generates a `plan`, which consists of client-server pairs and a list of steps. In each
//! step, every `pair` plays a `script` on its own thread. That thread holds both ends of each
//! `connection`. Bursts of short connections keep the pairs eligible for the fast path. Between and
//! during the steps, events change the nftables `rules` of a cluster (a `testbed`) or stop its
//! daemons.
//!
//! Each seed has its own ports, so all seeds can share the same testbeds. The results do not depend
//! on the machine's load: see [`connection::Patience`].
mod connection;
mod pair;
mod plan;
mod rules;
mod script;
mod testbed;

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use itertools::{Itertools, izip};
use lab::{Need, Random, Result};

use self::pair::Observation;
use self::plan::Plan;
use self::testbed::{Path, Testbed};

pub const NEEDS: [Need; 2] = [Need::BridgeNetfilter, Need::Program("conntrack")];

const FEW_SEEDS: u64 = 5;
const MANY_SEEDS: u64 = 200;
/// An action counts as stalled if it waits this much longer with the fast path than without. This
/// is less than the one second that a lost SYN costs, so a lost SYN is detected.
const STALL: Duration = Duration::from_millis(800);
/// How many of a pair's earlier observations are printed when the test fails.
const SHOWN_OBSERVATIONS: usize = 30;

pub fn few_seeds_behave_as_on_the_slow_path() -> Result {
    compare_seeds(FEW_SEEDS)
}

pub fn many_seeds_behave_as_on_the_slow_path() -> Result {
    compare_seeds(MANY_SEEDS)
}

/// The result of one seed.
struct Comparison {
    seed: u64,
    is_equal: bool,
    /// See [`testbed::Record::burst_packets`].
    slow_packets: u64,
    fast_packets: u64,
}

/// Compares `count` seeds. The run continues after a difference, so that it reports all failing
/// seeds. Much of a seed's time is spent waiting for daemons and timers, so the static and
/// Kubernetes modes run in parallel.
#[allow(clippy::print_stdout, reason = "the figure shows what was tested")]
fn compare_seeds(count: u64) -> Result {
    let plans = Random::seeds(count)?.map(Plan::draw);
    let by_mode = in_parallel(
        plans.into_group_map_by(|plan| plan.mode),
        |(mode, plans)| {
            let mut testbeds =
                in_parallel([Path::Slow, Path::Fast], |path| Testbed::start(mode, path))?;
            plans
                .iter()
                .map(|plan| compare(plan, &mut testbeds))
                .collect()
        },
    )?;
    let comparisons: Vec<Comparison> = by_mode.into_iter().concat();

    let slow_packets: u64 = comparisons.iter().map(|seed| seed.slow_packets).sum();
    let fast_packets: u64 = comparisons.iter().map(|seed| seed.fast_packets).sum();
    println!("netfilter saw {fast_packets} of {slow_packets} packets of warm bursts");
    // Check that most packets took the fast path. On a loaded machine, a single seed's pairs may
    // connect too slowly to become eligible, so only check this in a run with many seeds.
    ensure!(
        count < MANY_SEEDS || fast_packets < slow_packets / 2,
        "too few connections were young"
    );
    let failures = comparisons.iter().filter(|seed| !seed.is_equal);
    let failed_seeds: Vec<u64> = failures.map(|failure| failure.seed).sorted().collect();
    ensure!(failed_seeds.is_empty(), "seeds {failed_seeds:?} differ");
    Ok(())
}

/// Plays a plan on the testbed without the fast path and on the one with it.
#[allow(clippy::print_stdout, reason = "a long run shows its progress")]
fn compare(plan: &Plan, testbeds: &mut [Testbed]) -> Result<Comparison> {
    let (seed, start) = (plan.seed, Instant::now());
    let records = in_parallel(testbeds, |testbed| testbed.play(plan))
        .with_context(|| format!("HEDDLE_SEED={seed}\n{plan}"))?;
    let (slow, fast) = (&records[0], &records[1]);
    println!(
        "seed {seed}: {:.1?}, netfilter saw {} of {} packets of warm bursts",
        start.elapsed(),
        fast.burst_packets,
        slow.burst_packets
    );
    let mut is_equal = true;
    for (pair, slow, fast) in izip!(&plan.pairs, &slow.logs, &fast.logs) {
        if let Some(difference) = first_difference(slow, fast) {
            println!("HEDDLE_SEED={seed} differs for {pair:?}\n{plan}\n{difference}");
            is_equal = false;
        }
    }
    Ok(Comparison {
        seed,
        is_equal,
        slow_packets: slow.burst_packets,
        fast_packets: fast.burst_packets,
    })
}

/// Describes the first difference between a pair's slow-path and fast-path logs, along with the
/// observations that precede it.
fn first_difference(slow: &[Observation], fast: &[Observation]) -> Option<String> {
    let both = slow.iter().zip(fast);
    let position = both.take_while(|(slow, fast)| agree(slow, fast)).count();
    if position == slow.len() && position == fast.len() {
        return None;
    }
    let earlier = &fast[position.saturating_sub(SHOWN_OBSERVATIONS)..position];
    let [slow, fast] = [slow, fast].map(|log| log.get(position).iter().join(""));
    Some(format!(
        "    {}\n  without the fast path:\n    {slow}\n  with the fast path:\n    {fast}",
        earlier.iter().join("\n    ")
    ))
}

/// Whether the outcomes are equal and the fast path did not stall. Machine load can only lengthen
/// `elapsed` and shorten `waited`, so it cannot cause a false stall.
fn agree(slow: &Observation, fast: &Observation) -> bool {
    slow.outcome == fast.outcome && fast.waited < slow.elapsed + STALL
}

/// Calls `work` for each item on a thread of its own.
fn in_parallel<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let spawn = |item| scope.spawn(|| work(item));
        let threads: Vec<_> = items.into_iter().map(spawn).collect();
        let results = threads.into_iter().map(|thread| thread.join().unwrap());
        results.collect()
    })
}
