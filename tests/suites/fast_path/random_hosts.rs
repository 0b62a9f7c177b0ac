//! Sends random flows through random hosts, and compares what arrives: without the fast path, with
//! its path for busy connections, and with open pairs.
//!
//! A seed draws the `flows` and the `shape` of the first node, which includes its `rules`. Each of
//! three `testbed`s gets the shape, and `play` sends the flows through it and writes a log of what
//! the pods see. The logs must be equal. The shape is undone afterwards, so that seeds share the
//! testbeds.
//!
//! No result depends on timing: `processors` makes the kernel handle packets in a fixed order, and
//! tells when none is on its way. `frames` builds the packets that no socket would send, and
//! describes the received ones without their random fields.
mod flows;
mod frames;
mod play;
mod processors;
mod rules;
mod shape;
mod testbed;

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use itertools::Itertools;
use lab::inspect::sh;
use lab::{Need, Random, Result, wait};

use self::flows::{Focus, PlannedFlow};
use self::play::Player;
use self::processors::Processors;
use self::shape::{KernelFeatures, Offload, Shape, Uplink};
use self::testbed::Testbed;
use crate::fast_path::traffic::{
    RoundTrips, TIMEOUT, ensure_no_redirects, has_obstacle, wait_for_no_shortcut_obstacle,
};

pub const NEEDS: [Need; 4] = [
    Need::Program("conntrack"),
    Need::BridgeNetfilter,
    Need::Link("macvlan"),
    Need::Program("ethtool"),
];

/// One for each focus, and three with all ingredients.
const FEW_SEEDS: u64 = 8;
const MANY_SEEDS: u64 = 200;
/// The programs use a record of the slow path for one second (`LIFETIME` in
/// overlay-daemon/bpf/fast_path/maps.h), by a coarse clock. No interface shows when the records
/// from before a change have expired.
const RECORD_LIFETIME: Duration = Duration::from_millis(1050);
/// After this time, a lease for open pairs that was granted before a change has expired.
const LEASE: Duration = Duration::from_millis(2100);
/// The lines of each log that a failure prints, from the first difference.
const SHOWN_LINES: usize = 5;

pub fn few_seeds_behave_as_on_the_slow_path() -> Result {
    compare_seeds(FEW_SEEDS)
}

pub fn many_seeds_behave_as_on_the_slow_path() -> Result {
    compare_seeds(MANY_SEEDS)
}

/// What a seed draws.
struct Trial {
    seed: u64,
    flows: Vec<PlannedFlow>,
    shape: Shape,
}

impl Trial {
    fn draw(seed: u64, kernel: &KernelFeatures) -> Self {
        let mut random = Random::new(seed);
        let focus = Focus::of_seed(seed);
        let flows = flows::draw(&mut random, seed, focus);
        let shape = Shape::draw(&mut random, &flows, focus, kernel);
        Self { seed, flows, shape }
    }
}

/// A running daemon would need an unknown time to follow a new uplink, so the seeds with the same
/// kind of uplink share their testbeds. A failure leaves its testbeds in an unknown state, and ends
/// only the seeds of its kind.
fn compare_seeds(count: u64) -> Result {
    let kernel = KernelFeatures::probe()?;
    let processors = Processors::bind_thread()?;
    let mut by_uplink: BTreeMap<Uplink, Vec<Trial>> = BTreeMap::new();
    for seed in Random::seeds(count)? {
        let trial = Trial::draw(seed, &kernel);
        by_uplink.entry(trial.shape.uplink).or_default().push(trial);
    }
    let mut failures = Vec::new();
    for (uplink, trials) in by_uplink {
        if let Err(error) = compare_trials(uplink, &trials, &processors) {
            failures.push(format!("{error:?}"));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

#[allow(clippy::print_stdout, reason = "a long run shows its progress")]
fn compare_trials(uplink: Uplink, trials: &[Trial], processors: &Processors) -> Result {
    let slow = Testbed::start(uplink, "fast_path = false", processors)?;
    let mut fast = Testbed::start(uplink, "", processors)?;
    let open = Testbed::start(uplink, "", processors)?;
    fast.keep_busy()?;
    for testbed in [&slow, &fast, &open] {
        testbed.wait_until_stable()?;
    }
    for trial in trials {
        let start = Instant::now();
        compare(trial, &slow, &fast, &open)
            .with_context(|| format!("HEDDLE_SEED={} with {}", trial.seed, trial.shape))?;
        println!("seed {}: equal after {:.1?}", trial.seed, start.elapsed());
    }
    Ok(())
}

fn compare(trial: &Trial, slow: &Testbed<'_>, fast: &Testbed<'_>, open: &Testbed<'_>) -> Result {
    let shape = &trial.shape;
    // An earlier trial's translated connections would close the open pairs. A change to nftables makes
    // the daemon look again.
    let reset = "conntrack -F; nft add table ip again; nft delete table ip again";
    sh(open.member().node.space(), reset)?;
    open.member().wait_for("open pairs", |status| {
        status["fast_path"]["open_pairs"] == true
    })?;
    open.apply(shape)?;
    let lease_expires = Instant::now() + LEASE;
    fast.apply(shape)?;
    let records_expire = Instant::now() + RECORD_LIFETIME;
    let expected_logs = play_without_fast_path(trial, slow)?;
    thread::sleep(records_expire.saturating_duration_since(Instant::now()));

    // A difference in the packets says more than a wrong state, so it is reported first.
    let confirmation = confirm_state(shape, fast);
    for (flow, expected) in trial.flows.iter().zip(&expected_logs) {
        let offload = if confirmation.is_ok() {
            shape.offload(flow)
        } else {
            Offload::Prevented
        };
        let log = Player::new(fast, shape, flow, offload).play();
        log.and_then(|log| ensure_equal(&log, expected))
            .with_context(|| format!("with the fast path, {flow:?}"))?;
    }
    confirmation?;
    ensure_no_redirects(&slow.member().node).context("without the fast path")?;
    ensure_no_redirects(&fast.member().node).context("with the fast path")?;
    fast.undo(shape)?;

    thread::sleep(lease_expires.saturating_duration_since(Instant::now()));
    compare_open_pairs(trial, open, &expected_logs)
}

/// Many shapes close the open pairs. No path is predicted, so only the logs can show a shape that
/// wrongly leaves them open.
fn compare_open_pairs(trial: &Trial, open: &Testbed<'_>, expected_logs: &[Vec<String>]) -> Result {
    // A packet that enters the pod directly can overtake an unusual one on the slow path.
    let sorted = |log: &[String]| log.iter().cloned().sorted().collect_vec();
    for (flow, expected) in trial.flows.iter().zip(expected_logs) {
        let log = Player::new(open, &trial.shape, flow, Offload::Unneeded).play();
        log.and_then(|log| ensure_equal(&sorted(&log), &sorted(expected)))
            .with_context(|| format!("with open pairs, {flow:?}"))?;
    }
    ensure_no_redirects(&open.member().node).context("with open pairs")?;
    open.undo(&trial.shape)
}

/// Returns the log of each flow.
fn play_without_fast_path(trial: &Trial, slow: &Testbed<'_>) -> Result<Vec<Vec<String>>> {
    slow.apply(&trial.shape)?;
    let mut logs = Vec::new();
    for flow in &trial.flows {
        let log = Player::new(slow, &trial.shape, flow, Offload::Unneeded).play();
        logs.push(log.with_context(|| format!("without the fast path, {flow:?}"))?);
    }
    slow.undo(&trial.shape)?;
    Ok(logs)
}

/// Waits until connections that no rule of the shape matches take the path that the shape predicts,
/// and the status gives the reason.
fn confirm_state(shape: &Shape, testbed: &Testbed<'_>) -> Result {
    let member = testbed.member();
    let control = testbed.control_flow()?;
    if !shape.obstacles.is_empty() {
        control.wait_for_shortcut_obstacle(member, &shape.obstacles)?;
        return wait::until(TIMEOUT, "node without offloaded connections", || {
            control.ensure_slow(&member.node)?;
            let status = member.status()?;
            let is_named = shape
                .obstacles
                .iter()
                .any(|text| has_obstacle(&status, text));
            // The status still names the obstacles of earlier seeds, but only a present one removes
            // the busy connection.
            ensure!(
                is_named && status["fast_path"]["connections"] == 0,
                "{}",
                status["fast_path"]
            );
            Ok(())
        });
    }
    control.wait_until_fast(&member.node)?;
    if !shape.shortcut_obstacles.is_empty() {
        return control.wait_for_shortcut_obstacle(member, &shape.shortcut_obstacles);
    }
    control.wait_for_shortcut(&member.node)?;
    testbed
        .new_control_flows()?
        .wait_for_shortcut(&member.node)?;
    wait_for_no_shortcut_obstacle(member)
}

fn ensure_equal(log: &[String], expected: &[String]) -> Result {
    if log == expected {
        return Ok(());
    }
    let pairs = log.iter().zip(expected);
    let equal_lines = pairs.take_while(|(line, other)| line == other).count();
    let excerpt = |lines: &[String]| {
        let end = lines.len().min(equal_lines + SHOWN_LINES);
        lines[equal_lines..end].join("\n    ")
    };
    bail!(
        "the logs differ after {equal_lines} lines\n  without the fast path:\n    {}\n  with the fast path:\n    {}",
        excerpt(expected),
        excerpt(log)
    )
}
