//! `make bench`: compares Heddle with the reference plugins, with flanneld, and with the minimum that the kernel needs.
//!
//! `BENCH=pod,chain` selects sections, `BENCH=quick` the most important ones with fewer rounds. Only a complete run is written to
//! `docs/develop/benchmarks`. With `PEER=release`, the only peer of `pod` and `packet` is the release in the
//! directory `HEDDLE_BEFORE`.
//!
//! # Layout
//!
//! - `comparison`, `side`, `times`, `row`: measure several sides in turn, and compute the figures
//! - `floor`, `flanneld`, `api_server`: the kernel's minimum, another daemon, and Kubernetes
//! - `output`, `plot`: the table, `latest.json`, and the plots
//! - all others: one section each

#![allow(clippy::print_stdout)]

mod api;
mod api_server;
mod chain;
mod changes;
mod comparison;
mod crowd;
mod flanneld;
mod floor;
mod flows;
mod foreign;
mod idle;
mod leases;
mod lock;
mod names;
mod output;
mod packet;
mod parallel;
mod peers;
mod plot;
mod pod;
mod policy;
mod release;
mod repair;
mod row;
mod served;
mod services;
mod side;
mod start;
mod times;

use std::process::ExitCode;
use std::sync::OnceLock;
use std::time::Instant;

use anyhow::{bail, ensure};
use lab::{Result, find};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::row::Findings;
use crate::side::Side;

type Section = fn(&[Side]) -> Result<Findings>;

/// The sections, in the order of the table.
const SECTIONS: [(&str, Section); 34] = [
    ("start", start::run),
    ("pod", pod::run),
    ("leases", leases::run),
    ("crowd", crowd::run),
    ("lock", lock::run),
    ("parallel", parallel::run),
    ("chain", chain::run),
    ("peers", |_| peers::run()),
    ("changes", |_| changes::run()),
    ("foreign", |_| foreign::run()),
    ("served", |_| served::run()),
    ("api", |_| api::run()),
    ("api_load", |_| api::load::run()),
    ("packet", |_| packet::run()),
    ("workloads", |_| packet::workloads::run()),
    ("virtio", |_| packet::workloads::virtio::run()),
    ("busy_pod", |_| packet::busy_pod::run()),
    ("checks", |_| packet::checks::run()),
    ("encryption", |_| packet::encrypted::run()),
    ("relay", |_| packet::relayed::run()),
    ("idle_3", |_| idle::run(3)),
    ("idle_20", |_| idle::run(20)),
    ("idle_nat", |_| idle::nat::run()),
    ("idle_relay", |_| idle::nat::run_failover()),
    ("policy", |_| policy::run()),
    ("flows", |_| flows::run()),
    ("services", |_| services::run()),
    ("service_limits", |_| services::limits::run()),
    ("failover", |_| services::failover::run()),
    ("names", |_| names::run()),
    ("domains", |_| policy::domains::run()),
    ("networks", |_| packet::networks::run()),
    ("repair", |_| repair::run()),
    ("release", |_| release::run()),
];

/// This section repeats measurements of other sections, and the stored results have each figure once.
const ON_REQUEST: &str = "release";

/// The value of `BENCH` for a run of less than three minutes.
const QUICK: &str = "quick";
const QUICK_SECTIONS: [&str; 3] = ["start", "pod", "crowd"];

fn main() -> ExitCode {
    lab::launch_if_requested();
    match bench() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn bench() -> Result {
    let picked = std::env::var("BENCH").unwrap_or_default();
    let picked: Vec<&str> = match is_quick() {
        true => QUICK_SECTIONS.into(),
        false => picked.split(',').filter(|name| !name.is_empty()).collect(),
    };
    let known = SECTIONS.map(|(name, _)| name);
    if let Some(unknown) = picked.iter().find(|name| !known.contains(name)) {
        bail!(
            "BENCH: unknown section {unknown}: write {QUICK}, or some of {}",
            known.join(", ")
        );
    }
    ensure!(
        !(picked.is_empty() && release::is_only_peer()),
        "PEER=release: the results cannot be kept: select sections with BENCH"
    );
    // The workloads have more connections than the usual soft limit allows.
    let (_, open_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, open_files, open_files)?;
    let plugins = tempfile::tempdir_in(find::workspace().join("target"))?;
    let (sides, missing) = Side::all(plugins.path())?;
    let mut findings = Findings {
        skipped: missing,
        ..Findings::default()
    };
    let mut failed = Vec::new();
    for (name, section) in SECTIONS {
        if picked.contains(&name) || (picked.is_empty() && name != ON_REQUEST) {
            // A complete run takes too long to lose it.
            let found = section(&sides).unwrap_or_else(|error| {
                eprintln!("{name}: {error:#}");
                failed.push(name);
                Findings {
                    skipped: vec![format!("{name}: the section has failed")],
                    ..Findings::default()
                }
            });
            println!("{}", output::table(&found));
            if release::is_only_peer() {
                println!("{name}: {}", release::summary(&found.rows));
            }
            findings.extend(found);
        }
    }
    for skipped in &findings.skipped {
        println!("skipped: {skipped}");
    }
    if picked.is_empty() {
        output::keep(&findings)?;
    }
    ensure!(failed.is_empty(), "failed sections: {}", failed.join(", "));
    Ok(())
}

/// Whether a quick run was requested.
fn is_quick() -> bool {
    std::env::var_os("BENCH").is_some_and(|picked| picked == QUICK)
}

/// Prints the current measurement and the elapsed time to stderr.
fn progress(what: &str) {
    static START: OnceLock<Instant> = OnceLock::new();
    let seconds = START.get_or_init(Instant::now).elapsed().as_secs();
    eprintln!("{:3}:{:02}  {what}", seconds / 60, seconds % 60);
}
