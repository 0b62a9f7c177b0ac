//! The daemon's work while another program, such as kube-proxy, changes its own nftables table.
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use lab::overlay::Member;
use lab::{Fabric, Result};
use netlink::nft::{Chain, Family, Handle, Table, Transaction};

use crate::peers::{self, Large};
use crate::progress;
use crate::release::{self, RELEASE};
use crate::row::{Findings, Row};

const PEERS: u16 = 1_000;
const TRANSACTIONS_PER_SECOND: u32 = 100;
/// Both together end before the first periodic resync.
const SETTLING_TIME: Duration = Duration::from_secs(4);
const SECONDS: u32 = 10;
const TABLE: Table = Table {
    family: Family::Ipv4,
    name: "foreign",
};

struct Load {
    passes: f64,
    /// CPU time, in percent of one CPU.
    core: f64,
}

pub fn run() -> Result<Findings> {
    let mut findings = Findings::default();
    progress("foreign: this build");
    let ours = measure(None)?;
    let release = release::program("foreign", &mut findings)?
        .map(|program| {
            progress(&format!("foreign: {RELEASE}"));
            measure(Some(&program))
        })
        .transpose()?;
    let mut add = |id: &str, title: &str, unit, figure: fn(&Load) -> f64| {
        let what = format!(
            "{PEERS} peers, {TRANSACTIONS_PER_SECOND} transactions a second in another table: {title}"
        );
        let row = Row::new(format!("foreign.{id}"), what, unit, figure(&ours));
        findings
            .rows
            .extend(row.beside(release.iter().map(|load| (RELEASE, figure(load)))));
    };
    add(
        "passes",
        &format!("passes in {SECONDS} s"),
        "count",
        |load| load.passes,
    );
    add("cpu", "of a core", "%", |load| load.core);
    Ok(findings)
}

/// `program` replaces the daemon of this build.
fn measure(program: Option<&[u8]>) -> Result<Load> {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let mut member = Large::new(&fabric, 0, PEERS)?.member;
    if let Some(program) = program {
        member.replace_program(program)?;
    }
    peers::start(&mut member, PEERS)?;
    thread::sleep(SETTLING_TIME);
    let (passes_before, cpu_before) = (passes(&member)?, member.running()?.work()?.cpu);
    let duration = member.node.run(commit_transactions)?;
    let cpu = member.running()?.work()?.cpu - cpu_before;
    Ok(Load {
        passes: passes(&member)? - passes_before,
        core: cpu.div_duration_f64(duration) * 100.0,
    })
}

fn passes(member: &Member) -> Result<f64> {
    member.status()?["passes"].as_f64().context("passes")
}

/// Returns how long it took.
fn commit_transactions() -> Result<Duration> {
    let mut handle = Handle::new()?;
    let start = Instant::now();
    for number in 1..=SECONDS * TRANSACTIONS_PER_SECOND {
        let mut transaction = Transaction::new(TABLE);
        transaction.add_table();
        let name = format!("service{number}");
        transaction.add_chain(&Chain {
            name: &name,
            hook: None,
        });
        handle.commit(&transaction)?;
        let next = Duration::from_secs(number.into()) / TRANSACTIONS_PER_SECOND;
        thread::sleep(next.saturating_sub(start.elapsed()));
    }
    Ok(start.elapsed())
}
