//! WireGuard with Heddle and with flanneld: the cost of packets, and 1,000 peers. Both sections run in an emulated machine
//! with one processor, where a microsecond of work is 1,000 instructions.
use std::io::{self, Read, Write};
use std::net::TcpListener;
use std::time::Duration;

use anyhow::Context;
use lab::inspect::sh;
use lab::probe::ping_within;
use lab::{Need, Result, wait};

use super::paths::{self, Families};
use super::workloads::virtio::busy_time;
use super::{TestPath, connect, joined};
use crate::flanneld::{self, Backend};
use crate::peers::IDLE;
use crate::row::{Findings, KILO_INSTRUCTIONS, Row};
use crate::times::{MEDIAN, Times};
use crate::{progress, served};

/// Emulation is slow, and counts vary less than times.
const ROUNDS: usize = 5;
/// The measured part of a stream, which follows a part of the same size.
const MEGABYTES: u32 = 2;
/// The MTU that flannel gives pods with WireGuard. Heddle's own is 1440, with which a megabyte would have fewer packets.
const POD_MTU: u16 = 1420;

/// The costs of one path.
#[derive(Default)]
struct Costs {
    udp: Times,
    tcp: Times,
    megabyte: Times,
}

/// The section `encryption`.
pub fn run() -> Result<Findings> {
    if let Some(why) = missing() {
        return Ok(Findings::skipped(format!("encryption: {why}")));
    }
    progress("encryption: the nodes of flanneld");
    let pair = paths::flannel(Backend::Wireguard)?;
    progress("encryption: the nodes of Heddle");
    let cluster = paths::heddle(Families::Ipv4, "encryption = \"required\"")?;
    paths::wait_for_path(&cluster, "wireguard")?;
    let sides = [
        paths::between_pods("wg.heddle", &cluster)?,
        paths::between_pair("flannel's WireGuard backend", &pair),
    ];
    for path in &sides {
        for pod in [&path.from, &path.to] {
            sh(pod, &format!("ip link set eth0 mtu {POD_MTU}"))?;
        }
        // The first packet waits for the handshake.
        ping_within(&path.from, path.address, wait::TIMEOUT).context(path.name)?;
    }
    // The daemons' work would count for both sides. flanneld has ended.
    for member in &cluster.members {
        member.pause(true)?;
    }
    let mut findings = Findings {
        rows: compare(&sides)?,
        ..Findings::default()
    };
    label(&mut findings, "encryption");
    Ok(findings)
}

/// The section `encryption_peers`.
pub fn run_many_peers() -> Result<Findings> {
    if let Some(why) = missing() {
        return Ok(Findings::skipped(format!("encryption_peers: {why}")));
    }
    let mut findings = served::compare(&[IDLE], Backend::Wireguard)?;
    label(&mut findings, "encryption_peers");
    Ok(findings)
}

/// Why the sections cannot run. The test for br_netfilter also loads that module, so all later nodes use it.
fn missing() -> Option<String> {
    if flanneld::name().is_none() {
        return Some(flanneld::MISSING.to_owned());
    }
    let needs = [Need::Link("wireguard"), Need::BridgeNetfilter];
    needs.into_iter().find_map(Need::missing)
}

fn label(findings: &mut Findings, section: &str) {
    for row in &mut findings.rows {
        row.id = format!("{section}.{}", row.id);
        row.what.insert_str(0, "WireGuard: ");
    }
}

/// The instructions for round trips and for a megabyte on the first path, beside those on the second.
pub(super) fn compare(sides: &[TestPath; 2]) -> Result<Vec<Row>> {
    let mut costs: [Costs; 2] = Default::default();
    for round in 1..=ROUNDS {
        progress(&format!("WireGuard: round {round} of {ROUNDS}"));
        for (path, costs) in sides.iter().zip(&mut costs) {
            path.udp(&mut costs.udp).context(path.name)?;
            path.tcp(&mut costs.tcp).context(path.name)?;
            costs
                .megabyte
                .push(cost_of_megabyte(path).context(path.name)?);
        }
    }
    let row = |id: &str, what: &str, ours: &Times, theirs: &Times| {
        Row::new(id, what, KILO_INSTRUCTIONS, ours.micros(MEDIAN))
            .runs(ROUNDS)
            .peer(sides[1].name, theirs.micros(MEDIAN))
    };
    let [ours, theirs] = &costs;
    Ok(vec![
        row("udp.p50", "UDP round trip", &ours.udp, &theirs.udp),
        row("tcp.p50", "TCP round trip", &ours.tcp, &theirs.tcp),
        row(
            "megabyte",
            "a megabyte of one TCP stream",
            &ours.megabyte,
            &theirs.megabyte,
        ),
    ])
}

/// The machine's busy time for a megabyte. It contains the kernel's workers that encrypt, which the clocks of processes lack.
///
/// A stream moves only a few buffers in a short interval, so the amount is fixed instead of the time: the server confirms
/// each of two blocks, and the second one is measured.
fn cost_of_megabyte(path: &TestPath) -> Result<Duration> {
    const BLOCK: usize = MEGABYTES as usize * 1_000_000;
    let listener = path.to.run(|| TcpListener::bind(path.listening()))?;
    let address = listener.local_addr()?;
    let receiving = path.far_end(move || -> io::Result<()> {
        let (mut stream, _) = listener.accept()?;
        stream.set_nodelay(true)?;
        let mut block = vec![0; BLOCK];
        for _ in 0..2 {
            stream.read_exact(&mut block)?;
            stream.write_all(&[1])?;
        }
        // The end of this thread must not fall into the measured time.
        io::copy(&mut stream, &mut io::sink()).map(drop)
    });
    let cost = path.near_end(|| {
        let mut stream = connect(address)?;
        let block = vec![1; BLOCK];
        let mut transfer = || -> io::Result<()> {
            stream.write_all(&block)?;
            stream.read_exact(&mut [0])
        };
        transfer()?;
        let before = busy_time()?;
        transfer()?;
        Ok(busy_time()? - before)
    })?;
    joined(receiving)?;
    Ok(cost / MEGABYTES)
}
