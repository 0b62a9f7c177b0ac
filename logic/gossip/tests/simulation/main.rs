//! Simulation of the gossip protocol: random faults over many seeds, and measurements for clusters
//! of several sizes.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout
)]

mod anywhere;
mod commands;
mod faults;
mod kept;
mod measurements;
mod routers;
mod workers;
mod world;

use std::sync::atomic::{AtomicU64, Ordering};

/// The number of seeds, and that of the long version. `HEDDLE_SEEDS` overrides it; `HEDDLE_SEED`
/// runs a single seed.
const SEEDS: u64 = 100;
const COMMAND_SEEDS: u64 = 30;
const SOAK_SEEDS: u64 = 1000;

/// Whether `make soak` has selected the long versions.
fn is_soak() -> bool {
    std::env::var_os("HEDDLE_SOAK").is_some()
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name)
        .ok()
        .and_then(|value| value.parse().ok())
}

/// Runs the seeds on all processors.
fn run_seeds<T: Send>(default: u64, run: fn(u64) -> T) -> Vec<T> {
    let count = variable("HEDDLE_SEEDS").unwrap_or(if is_soak() { SOAK_SEEDS } else { default });
    let seeds = variable("HEDDLE_SEED").map_or(0..count, |seed| seed..seed + 1);
    let next = AtomicU64::new(seeds.start);
    let run_one = |seed| {
        std::panic::catch_unwind(|| run(seed)).unwrap_or_else(|panic| {
            println!("HEDDLE_SEED={seed} reproduces this failure");
            std::panic::resume_unwind(panic)
        })
    };
    let work = || -> Vec<T> {
        std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed))
            .take_while(|seed| seeds.contains(seed))
            .map(run_one)
            .collect()
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        threads
            .into_iter()
            .flat_map(|thread| {
                thread
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })
            .collect()
    })
}

#[test]
#[ignore = "slow"]
fn slot_never_has_two_owners() {
    let summaries = run_seeds(SEEDS, faults::run);
    let seeds = summaries.len() as u64;
    let events: u64 = summaries.iter().map(|one| one.events).sum();
    let fenced: u64 = summaries.iter().map(|one| one.fenced).sum();
    let lost: u64 = summaries.iter().map(|one| one.lost).sum();
    let recovery = summaries
        .iter()
        .map(|one| one.recovery)
        .max()
        .unwrap_or_default();
    println!(
        "{seeds} seeds, {events} events; observed fenced {fenced}, without a slot {lost}; slowest recovery {} ms",
        recovery / 1000
    );
    // Checks that the faults had an effect.
    assert!(fenced >= seeds / 4 && lost >= seeds / 4);
}

#[test]
#[ignore = "slow"]
fn slot_never_has_two_owners_while_the_electors_change() {
    let summaries = run_seeds(COMMAND_SEEDS, commands::run);
    let seeds = summaries.len() as u64;
    let sum = |field: fn(&commands::Summary) -> u64| summaries.iter().map(field).sum::<u64>();
    let (changes, with_absent_owner) = (sum(|it| it.changes), sum(|it| it.with_absent_owner));
    println!(
        "{seeds} seeds, {} events; {} commands, {changes} changes, {with_absent_owner} with an absent owner; {} keys",
        sum(|it| it.events),
        sum(|it| it.commands),
        sum(|it| it.rotations),
    );
    assert!(changes >= seeds / 2 && with_absent_owner >= seeds / 4);
}

#[test]
#[ignore = "slow"]
fn nodes_agree_after_new_addresses_and_forced_recoveries() {
    let summaries = run_seeds(COMMAND_SEEDS, anywhere::run);
    let seeds = summaries.len() as u64;
    let sum = |field: fn(&anywhere::Summary) -> u64| summaries.iter().map(field).sum::<u64>();
    let (moves, recoveries, conflicts) = (
        sum(|it| it.moves),
        sum(|it| it.recoveries),
        sum(|it| it.had_conflict.into()),
    );
    println!(
        "{seeds} seeds; {moves} new addresses, {recoveries} forced recoveries; in {conflicts} runs two sides used one slot"
    );
    assert!(moves >= seeds / 2 && recoveries >= seeds / 2 && conflicts >= seeds / 30);
}

#[test]
#[ignore = "slow"]
fn kept_slot_stays_with_its_owner() {
    let summaries = run_seeds(COMMAND_SEEDS, kept::run);
    let seeds = summaries.len() as u64;
    let sum = |field: fn(&kept::Summary) -> u64| summaries.iter().map(field).sum::<u64>();
    let (alone, fenced) = (sum(|it| it.alone), sum(|it| it.fenced));
    let (changes, recoveries) = (sum(|it| it.changes), sum(|it| it.recoveries));
    println!(
        "{seeds} seeds; observed {alone} owners without confirmation and {fenced} fenced ones; {changes} lists, {recoveries} of them forced"
    );
    assert!(alone >= seeds / 2 && fenced >= seeds / 4);
    assert!(changes >= seeds / 2 && recoveries >= seeds / 10);
}

#[test]
fn hosts_join_after_two_electors_have_vanished() {
    workers::run(0);
}

#[test]
fn vacant_seat_goes_to_a_former_elector() {
    workers::service_electors(0);
}

#[test]
fn hosts_leave_at_once() {
    (0..3).for_each(workers::leave_at_once);
}

#[test]
#[ignore = "slow"]
fn hosts_leave_at_once_in_any_order() {
    run_seeds(COMMAND_SEEDS, workers::leave_at_once);
}

#[test]
#[ignore = "slow"]
fn seats_pass_between_hosts_with_the_same_name_even_during_partitions() {
    let changes = run_seeds(COMMAND_SEEDS, workers::run);
    let (seeds, sum) = (changes.len() as u64, changes.iter().sum::<u64>());
    println!("{seeds} seeds; {sum} lists were chosen during partitions");
    assert!(sum >= seeds / 4);
}

/// The times are simulated, so the results do not depend on the machine.
#[test]
#[ignore = "slow"]
fn measurements() {
    println!(
        "nodes  all start  change known  join complete  death known  B/s per node  most  datagrams/s"
    );
    let largest = if is_soak() { 1000 } else { 200 };
    for (nodes, cold) in [(3, true), (100, true), (largest, false)] {
        let row = measurements::measure(nodes, cold);
        let start = row
            .start
            .map_or("-".into(), |start| format!("{} ms", start / 1000));
        println!(
            "{:5}  {start:>9}  {:>9} ms  {:>10} ms  {:>8} ms  {:>12}  {:>4}  {:>11}",
            row.nodes,
            row.change / 1000,
            row.join / 1000,
            row.death / 1000,
            row.bytes,
            row.most_bytes,
            row.datagrams,
        );
        assert!(row.change < 5 * world::SECOND && row.join < 5 * world::SECOND);
        assert!(row.bytes < 5_000);
    }
}
