//! Compares the costs of paths to within a percent, also on a machine whose speed changes.
//!
//! One pinned thread is client and server, so its CPU time contains the whole way of a packet. In
//! each round, every path gets a burst of about a millisecond, in random order.
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::{Random, Result};
use netlink::sysctl;
use nix::sched::{CloneFlags, setns};
use nix::time::ClockId;

use super::{TestPath, connect};
use crate::emulator;
use crate::row::{KILO_INSTRUCTIONS, Row};

const MEGABYTE: usize = 1_000_000;
const CHUNK: usize = MEGABYTE / 4;
const BUSY_ROUND_TRIPS: usize = 200;
const BUSY_PAUSE: Duration = Duration::from_micros(500);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// With one round trip.
    Connection,
    /// Of one byte, on a busy connection.
    RoundTrip,
    Megabyte,
}

impl Work {
    /// The last part of an id, and a description.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Connection => ("connect", "short connection"),
            Self::RoundTrip => ("trip", "busy round trip"),
            Self::Megabyte => ("megabyte", "a megabyte of a stream"),
        }
    }

    fn burst(self) -> u32 {
        match self {
            Self::Connection => 6,
            Self::RoundTrip => 25,
            Self::Megabyte => 2,
        }
    }
}

/// A path, with the beginning of its id and the end of its description.
pub struct Entry {
    pub id: String,
    pub what: String,
    pub path: TestPath,
}

/// A row for each work and entry. Each work comes with its number of rounds.
pub fn compare(peer: &TestPath, entries: &[Entry], works: &[(Work, usize)]) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for &(work, rounds) in works {
        rows.extend(compare_work(peer, entries, work, rounds)?);
    }
    Ok(rows)
}

/// The peer's figure is its median, and an entry's is that times the median of the rounds' ratios.
fn compare_work(peer: &TestPath, entries: &[Entry], work: Work, rounds: usize) -> Result<Vec<Row>> {
    let paths = [peer]
        .into_iter()
        .chain(entries.iter().map(|entry| &entry.path));
    let mut runners = paths
        .map(|path| Runner::new(path).context(path.name))
        .collect::<Result<Vec<_>>>()?;
    // WireGuard encrypts in workers of the kernel, which only the emulator's clock includes.
    let (clock, unit) = if emulator::is_inside() {
        (ClockId::CLOCK_MONOTONIC, KILO_INSTRUCTIONS)
    } else {
        (ClockId::CLOCK_THREAD_CPUTIME_ID, "µs")
    };
    peer.near_end(|| {
        if work != Work::Connection {
            for runner in &runners {
                runner.make_busy().context(runner.path.name)?;
            }
        }
        let mut random = Random::new(1);
        let warm_up = rounds / 5;
        for round in 0..warm_up + rounds {
            for runner in random.shuffled(&mut runners) {
                let cost = runner.burst(work, clock).context(runner.path.name)?;
                if round >= warm_up {
                    runner.costs.push(cost.as_secs_f64() * 1e6);
                }
            }
        }
        Ok(())
    })?;
    let baseline = &runners[0].costs;
    let figure = median(baseline.iter().copied());
    let (id, title) = work.names();
    let rows = entries.iter().zip(&runners[1..]).map(|(entry, runner)| {
        let ratios = runner
            .costs
            .iter()
            .zip(baseline)
            .map(|(ours, theirs)| ours / theirs);
        let id = format!("{}.{id}", entry.id);
        Row::new(
            id,
            format!("{title} {}", entry.what),
            unit,
            figure * median(ratios),
        )
        .peer(peer.name, figure)
        .runs(rounds)
    });
    Ok(rows.collect())
}

struct Runner<'a> {
    path: &'a TestPath,
    listener: TcpListener,
    address: SocketAddr,
    client: TcpStream,
    server: TcpStream,
    buffer: Vec<u8>,
    /// Of one operation in each round, in microseconds.
    costs: Vec<f64>,
}

impl<'a> Runner<'a> {
    fn new(path: &'a TestPath) -> Result<Self> {
        // BBR sends from timers, outside the measured thread.
        for pod in [&path.from, &path.to] {
            pod.run(|| sysctl::set("net/ipv4/tcp_congestion_control", "reno"))?;
        }
        let listener = path.to.run(|| TcpListener::bind(path.listening()))?;
        let address = path.destination(listener.local_addr()?);
        let client = path.from.run(|| connect(address))?;
        let (server, _) = listener.accept()?;
        Ok(Self {
            path,
            listener,
            address,
            client,
            server,
            buffer: vec![0; CHUNK],
            costs: Vec::new(),
        })
    }

    /// Sends enough packets for the fast path to take over the connection. The pauses let the
    /// daemons run on a machine with one processor.
    fn make_busy(&self) -> Result {
        for _ in 0..BUSY_ROUND_TRIPS {
            round_trip(&self.client, &self.server)?;
            thread::sleep(BUSY_PAUSE);
        }
        Ok(())
    }

    /// The cost of one operation. The first one only warms the caches.
    fn burst(&mut self, work: Work, clock: ClockId) -> Result<Duration> {
        setns(self.path.from.net(), CloneFlags::CLONE_NEWNET)?;
        self.client.set_nonblocking(work == Work::Megabyte)?;
        let mut operate = || match work {
            Work::Connection => self.connection(),
            Work::RoundTrip => round_trip(&self.client, &self.server),
            Work::Megabyte => self.megabyte(),
        };
        operate()?;
        let start = clock.now()?;
        for _ in 0..work.burst() {
            operate()?;
        }
        Ok(Duration::from(clock.now()? - start) / work.burst())
    }

    fn connection(&self) -> Result {
        let client = TcpStream::connect(self.address)?;
        let (mut server, _) = self.listener.accept()?;
        round_trip(&client, &server)?;
        drop(client);
        ensure!(server.read(&mut [0])? == 0, "the connection has not ended");
        Ok(())
    }

    fn megabyte(&mut self) -> Result {
        let mut left = MEGABYTE;
        while left > 0 {
            let sent = match self.client.write(&self.buffer[..left.min(CHUNK)]) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                sent => sent?,
            };
            self.server.read_exact(&mut self.buffer[..sent])?;
            left -= sent;
        }
        Ok(())
    }
}

fn round_trip(client: &TcpStream, server: &TcpStream) -> Result {
    for (mut from, mut to) in [(client, server), (server, client)] {
        from.write_all(&[1])?;
        to.read_exact(&mut [0])?;
    }
    Ok(())
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut sorted: Vec<f64> = values.collect();
    sorted.sort_by(f64::total_cmp);
    sorted[sorted.len() / 2]
}
