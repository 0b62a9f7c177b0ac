//! Plays the same random traffic on two clusters of hosts, one with the fast path and one without,
//! and compares what the containers observe.
//!
//! Each seed draws a `scenario`: `conversation`s that stay open across events, and a `forgery` of
//! several frames. The two `twins` perform each action in `lockstep`, which makes the results
//! independent of the machine's load.
mod conversation;
mod forgery;
mod lockstep;
mod proof;
mod scenario;
mod traffic;
mod twins;

use std::thread;
use std::time::Instant;

use anyhow::ensure;
use itertools::Itertools;
use lab::{Need, Random, Result};

use self::scenario::Scenario;
use self::twins::{Setup, Twins};

pub const NEEDS: [Need; 1] = [Need::BridgeNetfilter];

pub fn few_seeds_behave_as_on_the_slow_path() -> Result {
    compare_seeds(6)
}

pub fn many_seeds_behave_as_on_the_slow_path() -> Result {
    compare_seeds(200)
}

/// A seed mostly waits for daemons, so the setups run side by side.
fn compare_seeds(count: u64) -> Result {
    let has_wireguard = Need::Link("wireguard").missing().is_none();
    let by_remainder = Random::seeds(count)?.into_group_map_by(|seed| seed % 3);
    let failed_seeds = in_parallel(by_remainder, |(remainder, seeds)| {
        let setup = match remainder {
            0 if has_wireguard => Setup::Encrypted,
            1 => Setup::PastTheBridge,
            _ => Setup::Default,
        };
        find_failures(setup, &seeds)
    })?
    .concat();
    ensure!(
        failed_seeds.is_empty(),
        "seeds {:?} have failed",
        failed_seeds.iter().sorted().collect_vec()
    );
    Ok(())
}

/// Plays the seeds on the same twins, and returns those that fail.
#[allow(clippy::print_stdout, reason = "a long run shows its progress")]
fn find_failures(setup: Setup, seeds: &[u64]) -> Result<Vec<u64>> {
    let mut failed_seeds = Vec::new();
    // A failed seed leaves its twins in an unknown state.
    let mut intact_twins = None;
    for &seed in seeds {
        let mut twins = intact_twins
            .take()
            .map_or_else(|| Twins::start(setup), Ok)?;
        let start = Instant::now();
        match Scenario::play(seed, &mut twins) {
            Ok(summary) => {
                println!("seed {seed}: {:.1?}, {summary}", start.elapsed());
                intact_twins = Some(twins);
            }
            Err(error) => {
                println!("HEDDLE_SEED={seed} has failed, with {setup:?}: {error:#}");
                failed_seeds.push(seed);
            }
        }
    }
    Ok(failed_seeds)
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

/// One of the items, of which there must be some.
fn pick<T>(random: &mut Random, items: impl IntoIterator<Item = T>) -> T {
    random.choose(items).unwrap()
}
