//! Many pods are added and deleted concurrently. Calls are repeated, made concurrently or out of
//! order, killed, or use another configuration, while the daemon is killed every second. Afterwards
//! the node must be in the same state as before.
mod pods;
mod stats;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use lab::overlay::Member;
use lab::whole_chain::{NEEDS, WholeChain};
use lab::{Case, Fabric, Need, Result, Snapshot, cases, conf, soak};

use crate::plugins::churn::pods::ChurnedPod;
use crate::plugins::churn::stats::Stats;

/// The number of concurrent calls.
const WORKERS: usize = 8;
/// The maximum number of ADDs of a soak test, each followed by a DEL.
const SOAK_ADDS: usize = 50_000;
/// The number of ADDs of the short version.
const SHORT_ADDS: usize = 300;

pub fn cases() -> Vec<Case> {
    let needs = [&NEEDS[..], &[Need::Heddle, Need::Program("strace")]].concat();
    cases![node_is_unchanged_after_pod_churn: needs]
}

fn node_is_unchanged_after_pod_churn() -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let mut member = Member::new(&fabric, "n1", 1, 11, "membership = \"static\"")?;
    member.node.run(|| {
        let node = "[[node]]\nname = \"n1\"\nendpoints = [\"192.0.1.11\"]\npod_cidrs = [\"10.32.1.0/24\"]\n";
        std::fs::write("/etc/heddle/nodes.toml", node)
    })?;
    member.start()?;
    member.wait_ready(0)?;
    let chain = WholeChain::on(&member.plugins, conf::dual_stack())?;
    let (count, max_adds, time) = match soak::budget() {
        Some(time) => (200, SOAK_ADDS, time),
        None => (40, SHORT_ADDS, Duration::MAX),
    };
    let pods = (0..count).map(|number| ChurnedPod::new(&chain, number));
    let mut pods: Vec<ChurnedPod> = pods.collect::<Result<_>>()?;
    let before = snapshot(&chain)?;
    let system_calls_before = system_calls(&chain, &pods[0])?;

    let (stats, over, next) = (
        Stats::default(),
        AtomicBool::new(false),
        AtomicUsize::new(0),
    );
    let start = Instant::now();
    let continues = || start.elapsed() < time && next.fetch_add(1, Ordering::Relaxed) < max_adds;
    thread::scope(|scope| -> Result {
        let workers: Vec<_> = pods
            .chunks_mut(count.div_ceil(WORKERS))
            .map(|worker_pods| {
                let (chain, stats, continues) = (&chain, &stats, &continues);
                scope.spawn(move || -> Result {
                    let mut round = 0;
                    while continues() {
                        let at = round % worker_pods.len();
                        worker_pods[at].attach_and_detach(chain, stats)?;
                        round += 1;
                    }
                    worker_pods
                        .iter_mut()
                        .try_for_each(|pod| pod.delete(chain, stats))
                })
            })
            .collect();
        let daemon = scope.spawn(|| restart_daemon(&mut member, &over));
        let done: Vec<_> = workers.into_iter().map(|worker| worker.join()).collect();
        over.store(true, Ordering::Relaxed);
        let restarts = daemon
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        for worker in done {
            worker.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        soak::print(&format!("the daemon was killed {restarts} times"));
        Ok(())
    })?;
    member.wait_ready(0)?;

    stats.report(start.elapsed());
    ensure!(stats.adds() >= SHORT_ADDS / 2, "only {} ADDs", stats.adds());
    snapshot(&chain)?.same_as(&before)?;
    let system_calls_after = system_calls(&chain, &pods[0])?;
    soak::print(&format!(
        "system calls of one ADD of the chain: {system_calls_before} before the test, {system_calls_after} after it"
    ));
    // Waiting for a link's carrier takes a varying number of calls.
    ensure!(
        system_calls_after.abs_diff(system_calls_before) < 60,
        "an ADD made {system_calls_before} system calls before the test, and {system_calls_after} after it"
    );
    snapshot(&chain)?.same_as(&before)
}

/// The state of the node without the daemon's files.
fn snapshot(chain: &WholeChain) -> Result<Snapshot> {
    Ok(chain
        .snapshot()?
        .without(&["/run/heddle", "/var/lib/heddle"]))
}

/// The number of system calls of an ADD of the whole chain.
fn system_calls(chain: &WholeChain, pod: &ChurnedPod) -> Result<usize> {
    let (mut calls, mut result) = (0, None);
    for plugin in 0..chain.confs.len() {
        let reply = chain
            .call("ADD", plugin, &pod.pod, result.as_ref())
            .traced()
            .send()?;
        result = Some(reply.result()?);
        calls += reply.trace.names().count();
    }
    chain.del(&pod.pod, result.as_ref())?;
    Ok(calls)
}

/// Kills and restarts the daemon every second until `over` is set; returns how often.
fn restart_daemon(member: &mut Member, over: &AtomicBool) -> Result<usize> {
    let mut times = 0;
    while !over.load(Ordering::Relaxed) {
        member.stop(true).context("the daemon")?;
        member.start()?;
        times += 1;
        thread::sleep(Duration::from_secs(1));
    }
    Ok(times)
}
