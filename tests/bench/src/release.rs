//! The daemon beside that of the last release, with the default configuration. The two take turns,
//! so that both see the same machine.
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use anyhow::{Context, ensure};
use lab::kubernetes::FakeApiServer;
use lab::overlay::{Member, PROGRAM};
use lab::{Fabric, Result, find};

use crate::changes::{RANKS, time};
use crate::flanneld::Backend;
use crate::peers::{self, IDLE, Idle, Large};
use crate::policy::pair::Pair;
use crate::row::{Findings, Row};
use crate::times::{MEDIAN, Times};
use crate::{progress, served};

/// The name of the other side.
pub const RELEASE: &str = lab::releases::PREVIOUS;
const SIZES: [u16; 3] = [10, IDLE, 5_000];
const ROUNDS: u8 = 9;
const PODS: usize = 10_000;
const ADDS: usize = 500;
/// After its start, a daemon has compared its status and written its cache within this time.
const SETTLING: Duration = Duration::from_secs(3);

/// This build, then the release.
type Both<T> = [T; 2];

/// Both programs of a build.
pub struct Programs {
    /// Nodes share this file: an unoptimised build is too large for a copy in the memory of each.
    heddle: PathBuf,
    pub heddle_cni: Vec<u8>,
}

impl Programs {
    pub fn built() -> Result<Self> {
        Ok(Self {
            heddle: find::heddle()?,
            heddle_cni: fs::read(find::heddle_cni()?)?,
        })
    }

    /// Those in the directory `HEDDLE_BEFORE`.
    pub fn released() -> Result<Self> {
        let directory = directory().context("HEDDLE_BEFORE is not set")?;
        Ok(Self {
            heddle: directory.join("heddle"),
            heddle_cni: read(&directory, "heddle-cni")?,
        })
    }

    /// Replaces the programs of a node whose daemon is not started.
    pub fn install(&self, member: &Member) -> Result {
        member.node.remove_program(PROGRAM)?;
        member.node.add_program(&self.heddle, PROGRAM)?;
        let write = || fs::write("/opt/cni/bin/heddle-cni", &self.heddle_cni);
        Ok(member.node.run(write)?)
    }
}

/// Whether `PEER=release` was requested.
pub fn is_only_peer() -> bool {
    env::var_os("PEER").is_some_and(|peer| peer == "release")
}

/// The released `heddle` in the directory `HEDDLE_BEFORE`. Without one, `section` is recorded as
/// skipped.
pub fn program(section: &str, findings: &mut Findings) -> Result<Option<Vec<u8>>> {
    let Some(directory) = directory() else {
        let reason = format!("{section}: the comparison with {RELEASE}: HEDDLE_BEFORE is not set");
        findings.skipped.push(reason);
        return Ok(None);
    };
    read(&directory, "heddle").map(Some)
}

fn directory() -> Option<PathBuf> {
    let directory = env::var_os("HEDDLE_BEFORE").filter(|path| !path.is_empty())?;
    Some(find::workspace().join(directory))
}

fn read(directory: &Path, program: &str) -> Result<Vec<u8>> {
    let path = directory.join(program);
    fs::read(&path).with_context(|| format!("HEDDLE_BEFORE: {}", path.display()))
}

/// The geometric mean and the lowest of the ratios. A p99 varies too much between runs, and is left
/// out.
pub fn summary(rows: &[Row]) -> String {
    let medians = rows.iter().filter(|row| !row.id.contains("p99"));
    let ratios: Vec<_> = medians
        .filter_map(|row| Some((row.ratio_peer?, &row.id)))
        .collect();
    let Some((lowest, id)) = ratios.iter().min_by(|one, other| one.0.total_cmp(&other.0)) else {
        return "no comparison".to_owned();
    };
    let logarithms: f64 = ratios.iter().map(|(ratio, _)| ratio.ln()).sum();
    let mean = (logarithms / ratios.len() as f64).exp();
    format!("× better than {RELEASE}: geometric mean {mean:.3}, lowest {lowest:.3} ({id})")
}

pub fn run() -> Result<Findings> {
    let mut findings = Findings::default();
    let Some(released) = program("release", &mut findings)? else {
        return Ok(findings);
    };
    let programs = [fs::read(find::heddle()?)?, released];
    for size in SIZES {
        progress(&format!("release: {size} peers"));
        findings.rows.extend(from_file(&programs, size)?);
        findings.rows.extend(from_api_server(&programs, size)?);
    }
    progress("release: policies");
    findings.rows.extend(with_policies(&programs)?);
    Ok(findings)
}

fn from_file(programs: &Both<Vec<u8>>, size: u16) -> Result<Vec<Row>> {
    let mut times: [Both<Times>; 4] = Default::default();
    for round in 0..ROUNDS {
        let fabric = Fabric::new()?;
        fabric.switch(1)?;
        for side in turns(round) {
            let mut large = Large::new(&fabric, side as u8, size)?;
            large.member.replace_program(&programs[side])?;
            let [empty, unchanged, churn, listing] = &mut times;
            empty[side].push(large.start()?);
            unchanged[side].push(large.restart()?.0);
            churn[side].push(large.churn()?);
            listing[side].push(list_peers(&large.member, size)?);
            large.member.stop(true)?;
        }
    }
    let titles = [
        ("empty", "from empty, with the daemon's start"),
        ("unchanged", "unchanged, restart of the daemon"),
        ("churn", "a tenth of them has moved"),
        ("listing", "`heddle peers`"),
    ];
    let rows = titles.into_iter().zip(&times).map(|((id, title), times)| {
        let what = format!("{size} peers from a file, {title}");
        median_row(format!("file.{id}.{size}"), what, times)
    });
    Ok(rows.collect())
}

fn list_peers(member: &Member, size: u16) -> Result<Duration> {
    let start = Instant::now();
    let output = member.heddle("peers").output()?;
    let duration = start.elapsed();
    ensure!(
        output.stdout.lines().count() > usize::from(size),
        "{output:?}"
    );
    Ok(duration)
}

fn from_api_server(programs: &Both<Vec<u8>>, size: u16) -> Result<Vec<Row>> {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let mut empty: Both<Times> = Default::default();
    let mut last = [None, None];
    for round in 0..ROUNDS {
        for side in turns(round) {
            last[side] = None;
            let host = 101 + 2 * round + side as u8;
            let name = format!("node{host}");
            let nodes = served::nodes(&name, host, size, Backend::Vxlan);
            let (server, mut member) = FakeApiServer::with_member(&fabric, &name, host, nodes)?;
            peers::remove_cluster_cidrs(&member)?;
            member.replace_program(&programs[side])?;
            empty[side].push(peers::start(&mut member, size)?);
            last[side] = Some((server, member));
        }
    }
    let (servers, members): (Vec<_>, Vec<_>) = last.into_iter().flatten().unzip();
    let id = |name: &str| format!("served.{name}.{size}");
    let what = |title: &str| format!("{size} peers from an API server, {title}");
    let mut rows = vec![median_row(
        id("empty"),
        what("from empty, with the daemon's start"),
        &empty,
    )];
    thread::sleep(SETTLING);
    let memory = [members[0].memory()?, members[1].memory()?];
    rows.push(row(
        id("memory"),
        what("the daemon's memory"),
        "MiB",
        memory,
    ));
    if size == IDLE {
        let idle = [
            Idle::of(members[0].running()?)?,
            Idle::of(members[1].running()?)?,
        ];
        let (core, wakeups) = (
            idle.each_ref().map(|idle| idle.core),
            idle.map(|idle| idle.wakeups),
        );
        rows.push(row(
            id("idle.cpu"),
            what("idle daemon: of a core"),
            "%",
            core,
        ));
        rows.push(row(
            id("idle.wakeups"),
            what("idle daemon: wake-ups"),
            "a second",
            wakeups,
        ));
    } else {
        let targets: Vec<_> = servers
            .into_iter()
            .zip(&members)
            .map(|(server, member)| (server, member.node.clone(), peers::DEVICE))
            .collect();
        let times = served::measure_changes(&targets, size)?;
        rows.extend(percentiles(
            &id("watch"),
            &what("watch event to kernel row"),
            &times,
        ));
    }
    Ok(rows)
}

fn with_policies(programs: &Both<Vec<u8>>) -> Result<Vec<Row>> {
    let pair = |program: &[u8]| Pair::with_program(program, Some(PODS), "");
    let pairs = [pair(&programs[0])?, pair(&programs[1])?];
    let what = |title: &str| format!("policies with {PODS} pods, {title}");
    let changes = time(2, |side, number| pairs[side].change(number as u8))?;
    let mut adds: Both<Times> = Default::default();
    for number in 0..ADDS {
        for side in turns(number as u8) {
            pairs[side].add(number, &mut adds[side])?;
        }
    }
    let memory = [pairs[0].members[1].memory()?, pairs[1].members[1].memory()?];
    let mut rows = vec![row(
        "policy.memory".into(),
        what("the daemon's memory"),
        "MiB",
        memory,
    )];
    rows.extend(percentiles(
        "policy.event",
        &what("watch event to nftables"),
        &changes,
    ));
    rows.extend(percentiles("policy.add", &what("ADD"), &adds));
    Ok(rows)
}

/// Each side is first in every other round.
pub fn turns(round: u8) -> Both<usize> {
    let first = usize::from(round % 2);
    [first, 1 - first]
}

fn row(id: String, what: String, unit: &str, [ours, released]: Both<f64>) -> Row {
    Row::new(format!("release.{id}"), what, unit, ours).peer(RELEASE, released)
}

fn median_row(id: String, what: String, times: &Both<Times>) -> Row {
    let medians = times.each_ref().map(|times| times.micros(MEDIAN) / 1e3);
    row(id, what, "ms", medians).runs(times[0].len())
}

fn percentiles(id: &str, what: &str, times: &[Times]) -> [Row; 2] {
    RANKS.map(|(rank, name)| {
        let figures = [times[0].micros(rank), times[1].micros(rank)];
        row(
            format!("{id}.{name}"),
            format!("{what}, {name}"),
            "µs",
            figures,
        )
        .runs(times[0].len())
    })
}
