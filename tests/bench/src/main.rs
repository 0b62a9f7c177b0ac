//! `make bench`: compares Heddle with the reference plugins, with flanneld, and with the minimum
//! that the kernel needs.
//!
//! `BENCH=pod,chain` selects sections. `BENCH=quick` runs the most important sections with fewer
//! rounds. A complete run stores its results in `docs/develop/benchmarks`; a run of selected
//! sections does so only with `KEEP=1`. `BENCH=pages` measures nothing, and writes the pages from
//! the stored results. With `PEER=release`, the sections `pod`, `packet` and `encryption` compare
//! Heddle only with the release in the directory that `HEDDLE_BEFORE` names.
//!
//! # Layout
//!
//! - `comparison`, `side`, `times`, `row`: measure several sides in turn, and compute the figures
//! - `floor`, `flanneld`, `api_server`: the kernel's minimum, another daemon, and Kubernetes
//! - `cnitool`: runs a conflist
//! - `emulator`: runs a section in virtual machines
//! - `origin`, `results`: the stored figures, and the runs that they are from
//! - `output`, `goals`, `pages`, `plot`: the tables, the pages and the plots
//! - all others: one section each

#![allow(clippy::print_stdout)]

mod api;
mod api_server;
mod attach;
mod chain;
mod changes;
mod cnitool;
mod comparison;
mod crowd;
mod docker_crowd;
mod emulator;
mod flanneld;
mod floor;
mod flows;
mod foreign;
mod goals;
mod idle;
mod leases;
mod lock;
mod names;
mod origin;
mod output;
mod packet;
mod pages;
mod parallel;
mod peers;
mod plot;
mod pod;
mod policy;
mod provision;
mod release;
mod repair;
mod results;
mod row;
mod served;
mod services;
mod side;
mod start;
mod times;

use std::env;
use std::process::ExitCode;
use std::sync::OnceLock;
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use lab::Result;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use self::Section::{Emulated, Native, WithPlugins};
use crate::emulator::Machines;
use crate::origin::Origin;
use crate::results::Results;
use crate::row::Findings;
use crate::side::Side;

/// Where a section runs, and its function.
#[derive(Clone, Copy)]
enum Section {
    /// On this machine.
    Native(fn() -> Result<Findings>),
    /// On this machine, with each installed set of plugins.
    WithPlugins(fn(&[Side]) -> Result<Findings>),
    /// In virtual machines, which have WireGuard and count instructions.
    Emulated(Machines, fn() -> Result<Findings>),
}

/// The sections, in the order of the results.
const SECTIONS: [(&str, Section); 42] = [
    ("start", WithPlugins(start::run)),
    ("pod", WithPlugins(pod::run)),
    ("leases", WithPlugins(leases::run)),
    ("crowd", WithPlugins(crowd::run)),
    ("lock", WithPlugins(lock::run)),
    ("parallel", WithPlugins(parallel::run)),
    ("chain", WithPlugins(chain::run)),
    ("attach", WithPlugins(attach::run)),
    ("peers", Native(peers::run)),
    ("changes", Native(changes::run)),
    ("foreign", Native(foreign::run)),
    ("served", Native(served::run)),
    ("api", Native(api::run)),
    ("api_load", Native(api::load::run)),
    ("packet", Native(packet::unencrypted::run)),
    ("workloads", Native(packet::workloads::run)),
    (
        "virtio",
        Emulated(Machines::Pair, packet::workloads::virtio::run),
    ),
    ("docker", Native(packet::docker::run)),
    ("docker_by_name", Native(packet::docker::by_name::run)),
    ("k3s", Native(packet::k3s::run)),
    ("busy_pod", Native(packet::busy_pod::run)),
    (
        "encryption",
        Emulated(Machines::One, packet::encrypted::run),
    ),
    (
        "encryption_peers",
        Emulated(Machines::One, packet::encrypted::run_many_peers),
    ),
    ("relay", Emulated(Machines::One, packet::relayed::run)),
    ("idle_3", Native(|| idle::run(3))),
    ("idle_20", Native(|| idle::run(20))),
    ("idle_nat", Emulated(Machines::One, idle::nat::run)),
    (
        "idle_relay",
        Emulated(Machines::One, idle::nat::run_failover),
    ),
    ("policy", Native(policy::run)),
    ("flows", Native(flows::run)),
    ("services", Native(services::run)),
    ("service_limits", Native(services::limits::run)),
    ("failover", Native(services::failover::run)),
    ("egress", Native(packet::egress::run)),
    ("names", Native(names::run)),
    ("domains", Native(policy::domains::run)),
    ("networks", Native(packet::networks::run)),
    ("docker_run", Native(packet::docker::starts::run)),
    ("docker_crowd", Native(docker_crowd::run)),
    ("provision", Native(provision::run)),
    ("repair", Native(repair::run)),
    ("release", Native(release::run)),
];

/// This section repeats measurements of other sections, and the stored results have each figure
/// once.
const ON_REQUEST: &str = "release";

/// The value of `BENCH` for a run of less than three minutes.
const QUICK: &str = "quick";
const QUICK_SECTIONS: [&str; 3] = ["start", "pod", "crowd"];
/// The value of `BENCH` that only writes the pages.
const PAGES: &str = "pages";

/// What the environment asks for.
struct Request {
    sections: Vec<&'static str>,
    /// Whether the figures replace the stored ones of these sections.
    keeps_results: bool,
}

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
    let selection = env::var("BENCH").unwrap_or_default();
    if selection == PAGES {
        return pages::write(&Results::load()?);
    }
    // The workloads have more connections than the usual soft limit allows.
    let (_, open_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, open_files, open_files)?;
    if emulator::is_inside() {
        let Emulated(_, measure) = section(&selection)? else {
            bail!("BENCH: {selection} does not run in a virtual machine");
        };
        return emulator::hand_over(&measure()?);
    }
    run(&Request::new(&selection)?)
}

impl Request {
    /// `selection` is the value of `BENCH`.
    fn new(selection: &str) -> Result<Self> {
        let sections: Vec<&str> = match selection {
            "" => stored_sections().collect(),
            QUICK => QUICK_SECTIONS.into(),
            _ => {
                let selected: Vec<&str> = selection.split(',').collect();
                for name in &selected {
                    section(name)?;
                }
                let known = SECTIONS.into_iter().map(|(name, _)| name);
                known.filter(|name| selected.contains(name)).collect()
            }
        };
        let keeps_results =
            selection.is_empty() || env::var_os("KEEP").is_some_and(|keep| keep == "1");
        if keeps_results {
            ensure!(
                !release::is_only_peer(),
                "PEER=release: the results cannot be kept: select sections with BENCH, without KEEP"
            );
            ensure!(
                selection != QUICK && !sections.contains(&ON_REQUEST),
                "KEEP=1: the results of {QUICK} and {ON_REQUEST} cannot be kept"
            );
        }
        Ok(Self {
            sections,
            keeps_results,
        })
    }
}

fn section(name: &str) -> Result<Section> {
    let found = SECTIONS.into_iter().find(|(known, _)| *known == name);
    found.map(|(_, section)| section).with_context(|| {
        let known = SECTIONS.map(|(known, _)| known).join(", ");
        format!("BENCH: unknown section {name}: write {QUICK}, {PAGES}, or some of {known}")
    })
}

/// The names of the sections of a complete run, in their order.
fn stored_sections() -> impl Iterator<Item = &'static str> {
    let names = SECTIONS.into_iter().map(|(name, _)| name);
    names.filter(|name| *name != ON_REQUEST)
}

/// Measures the sections. A complete run takes too long to lose it, so each section is stored at
/// once, and one that fails does not stop the others.
fn run(request: &Request) -> Result {
    let this_run = Origin::of_this_run();
    let mut rows = Vec::new();
    let mut failed = Vec::new();
    for &name in &request.sections {
        let section = section(name)?;
        let findings = measure(name, section).unwrap_or_else(|error| {
            eprintln!("{name}: {error:#}");
            failed.push(name);
            Findings::skipped(format!("{name}: the section has failed"))
        });
        print(name, &findings);
        if request.keeps_results {
            let origin = match section {
                Emulated(..) => this_run.on(emulator::description()),
                Native(_) | WithPlugins(_) => this_run.clone(),
            };
            keep(name, &origin, &findings)?;
        }
        rows.extend(findings.rows);
    }
    goals::print(&rows);
    ensure!(failed.is_empty(), "failed sections: {}", failed.join(", "));
    Ok(())
}

fn measure(name: &str, section: Section) -> Result<Findings> {
    match section {
        Native(measure) => measure(),
        WithPlugins(measure) => {
            let plugins = tempfile::tempdir_in(Side::parent_directory())?;
            let (sides, missing) = Side::all(plugins.path())?;
            let mut findings = measure(&sides)?;
            findings.skipped.extend(missing);
            Ok(findings)
        }
        Emulated(machines, _) => emulator::run(name, machines),
    }
}

fn print(section: &str, findings: &Findings) {
    println!("{}", output::table(findings));
    if release::is_only_peer() {
        println!("{section}: {}", release::summary(&findings.rows));
    }
    for skipped in &findings.skipped {
        println!("skipped: {skipped}");
    }
}

/// Replaces the stored results of a section, and writes all files that show them.
fn keep(section: &str, origin: &Origin, findings: &Findings) -> Result {
    let mut results = Results::load()?;
    results.replace(section, origin, findings);
    results.store()?;
    for plot in &findings.plots {
        plot::draw(plot, &results::file(&format!("{}.svg", plot.file)))?;
    }
    pages::write(&results)
}

/// Whether a quick run was requested.
fn is_quick() -> bool {
    env::var_os("BENCH").is_some_and(|picked| picked == QUICK)
}

/// Prints the current measurement and the elapsed time to stderr.
fn progress(what: &str) {
    static START: OnceLock<Instant> = OnceLock::new();
    let seconds = START.get_or_init(Instant::now).elapsed().as_secs();
    eprintln!("{:3}:{:02}  {what}", seconds / 60, seconds % 60);
}
