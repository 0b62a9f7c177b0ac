//! Latency and throughput between pods. Both ends are pinned to one CPU, and so is the kernel's work for their packets. The results
//! therefore contain the cost of the complete path, also on machines with few CPUs.
mod against_release;
pub mod busy_pod;
pub mod checks;
pub mod encrypted;
mod many_pods;
pub mod networks;
mod paths;
pub mod relayed;
mod services;
mod streams;
pub mod workloads;

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context;
use lab::overlay::Member;
use lab::{Result, Space, find};
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;

use self::paths::Paths;
pub use self::paths::cable;
use self::streams::Transfer;
use crate::row::{Findings, Row};
use crate::times::{MEDIAN, Times};
use crate::{flanneld, progress, release};

/// Many short rounds, because the speed of a shared machine changes within seconds.
const ROUNDS: usize = 31;
/// Round trips in a round, after the same number for warming up.
const TURNS: usize = 500;
/// Connections in a round.
const CONNECTIONS: usize = 100;
/// The number of concurrent streams.
const STREAMS: usize = 8;
/// After this time, a packet is considered lost.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A path between two namespaces.
#[derive(Clone)]
pub struct TestPath {
    pub name: &'static str,
    pub from: Space,
    pub to: Space,
    pub address: IpAddr,
    /// The ClusterIP to which the client connects instead.
    pub service: Option<IpAddr>,
}

/// Selects a figure.
type Figure = fn(&Figures) -> f64;

/// The measurements of a path.
#[derive(Default)]
struct Figures {
    udp: Times,
    tcp: Times,
    connect: Times,
    stream: Vec<Transfer>,
    streams: Vec<Transfer>,
}

/// A path of Heddle, the prefix of its ids, its description, and the paths that it is compared with.
const SIDES: [(&str, &str, &str, &[&str]); 10] = [
    (
        paths::SLOW,
        "packet",
        "through VXLAN, without eBPF",
        &[paths::FLANNEL, paths::BY_HAND],
    ),
    (
        paths::SLOW_DUAL_STACK,
        "packet.dual_stack",
        "through VXLAN, without eBPF, if pods also have IPv6",
        &[paths::FLANNEL],
    ),
    (
        paths::FAST,
        "packet.fast_path",
        "through VXLAN",
        &[paths::FLANNEL, paths::BY_HAND],
    ),
    (
        paths::DIRECT,
        "packet.direct",
        "on a direct path",
        &[paths::HOST_GATEWAY],
    ),
    (
        paths::DIRECT_SLOW,
        "packet.direct.slow",
        "on a direct path, without eBPF",
        &[paths::HOST_GATEWAY],
    ),
    (
        paths::NEAR,
        "packet.near",
        "between pods of one node",
        &[paths::NEAR_FLANNEL],
    ),
    (
        paths::NEAR_SLOW,
        "packet.near.slow",
        "between pods of one node, without eBPF",
        &[paths::NEAR_FLANNEL],
    ),
    (
        services::OWN,
        "packet.service",
        "to a ClusterIP through VXLAN",
        &[services::FLANNEL],
    ),
    (
        services::OWN_SLOW,
        "packet.service.slow",
        "to a ClusterIP through VXLAN, without eBPF",
        &[services::FLANNEL],
    ),
    (
        services::KUBE_PROXY,
        "packet.service.kube_proxy",
        "to a ClusterIP of kube-proxy through VXLAN",
        &[services::FLANNEL],
    ),
];

/// The last part of the id, the title, the unit and the figure.
const MEASURES: [(&str, &str, &str, Figure); 8] = [
    ("udp.p50", "UDP round trip", "µs", |of| {
        of.udp.micros(MEDIAN)
    }),
    ("udp.p99", "UDP round trip, p99", "µs", |of| {
        of.udp.micros(99)
    }),
    ("tcp.p50", "TCP round trip", "µs", |of| {
        of.tcp.micros(MEDIAN)
    }),
    ("tcp.p99", "TCP round trip, p99", "µs", |of| {
        of.tcp.micros(99)
    }),
    (
        "crr.p50",
        "TCP connection with one round trip",
        "µs",
        |of| of.connect.micros(MEDIAN),
    ),
    ("stream", "one TCP stream", "Gbit/s", |of| {
        median(of.stream.iter().map(Transfer::gigabits))
    }),
    ("streams", "eight TCP streams", "Gbit/s", |of| {
        median(of.streams.iter().map(Transfer::gigabits))
    }),
    ("cpu", "CPU time of one TCP stream", "ms/GB", |of| {
        median(of.stream.iter().map(Transfer::cpu_per_gigabyte))
    }),
];

pub fn run() -> Result<Findings> {
    if release::is_only_peer() {
        return against_release::run();
    }
    let mut paths = Paths::new()?;
    let mut figures: Vec<Figures> = paths.all.iter().map(|_| Figures::default()).collect();
    for round in 1..=ROUNDS {
        progress(&format!("packet: round {round} of {ROUNDS}"));
        for (path, figures) in paths.all.iter().zip(&mut figures) {
            path.measure(figures).with_context(|| path.name)?;
        }
    }
    let with_many_pods = many_pods::run(&paths)?;
    paths.stop()?;
    let named: Vec<(&str, &Figures)> = paths
        .all
        .iter()
        .map(|path| path.name)
        .zip(&figures)
        .collect();
    let mut findings = Findings::default();
    if flanneld::name().is_none() {
        let why = format!(
            "flannel's data path is created without flanneld: {}",
            flanneld::MISSING
        );
        findings.skipped.push(why);
    }
    if let Err(missing) = find::kubernetes() {
        let why = format!("packets through kube-proxy's rules: {missing}");
        findings.skipped.push(why);
    }
    for (ours, id, what, peers) in SIDES {
        for (measure, title, unit, figure) in MEASURES {
            let of = |wanted: &str| {
                let found = named.iter().find(|(name, _)| *name == wanted);
                found.map(|(_, figures)| figure(figures))
            };
            let Some(our_figure) = of(ours) else {
                continue;
            };
            let peers = peers.iter().filter_map(|name| Some((*name, of(name)?)));
            let mut row = Row::new(
                format!("{id}.{measure}"),
                format!("{title} {what}"),
                unit,
                our_figure,
            )
            .runs(ROUNDS);
            if let Some(floor) = of(paths::BARE) {
                row = row.floor(floor);
            }
            findings.rows.extend(row.beside(peers));
        }
    }
    findings.extend(with_many_pods);
    Ok(findings)
}

impl TestPath {
    fn measure(&self, figures: &mut Figures) -> Result {
        self.udp(&mut figures.udp)?;
        self.tcp(&mut figures.tcp)?;
        self.connections(&mut figures.connect)?;
        figures.stream.push(self.streams(1)?);
        figures.streams.push(self.streams(STREAMS)?);
        Ok(())
    }

    /// Round trips of 64 bytes.
    pub fn udp(&self, times: &mut Times) -> Result {
        let echo = self.to.run(|| UdpSocket::bind(self.listening()))?;
        let address = self.destination(echo.local_addr()?);
        let echoing = self.far_end(move || -> std::io::Result<()> {
            let mut bytes = [0; 64];
            loop {
                match echo.recv_from(&mut bytes)? {
                    (0, _) => return Ok(()),
                    (length, from) => echo.send_to(&bytes[..length], from)?,
                };
            }
        });
        let any: SocketAddr = ([0; 4], 0).into();
        self.near_end(|| -> Result {
            let socket = UdpSocket::bind(any)?;
            socket.connect(address)?;
            socket.set_read_timeout(Some(TIMEOUT))?;
            let mut bytes = [1; 64];
            for turn in 0..2 * TURNS {
                let start = Instant::now();
                socket.send(&bytes)?;
                socket.recv(&mut bytes)?;
                if turn >= TURNS {
                    times.push(start.elapsed());
                }
            }
            socket.send(&[]).map(drop).map_err(Into::into)
        })?;
        joined(echoing)
    }

    /// Round trips of one byte on one connection.
    pub fn tcp(&self, times: &mut Times) -> Result {
        let (address, echoing) = self.echo_connections(1)?;
        self.near_end(|| -> Result {
            let mut stream = connect(address)?;
            for turn in 0..2 * TURNS {
                let start = Instant::now();
                exchange(&mut stream)?;
                if turn >= TURNS {
                    times.push(start.elapsed());
                }
            }
            Ok(())
        })?;
        joined(echoing)
    }

    /// Connections with one round trip of one byte each.
    pub fn connections(&self, times: &mut Times) -> Result {
        let (address, echoing) = self.echo_connections(CONNECTIONS)?;
        self.near_end(|| -> Result {
            for _ in 0..CONNECTIONS {
                let start = Instant::now();
                exchange(&mut connect(address)?)?;
                times.push(start.elapsed());
            }
            Ok(())
        })?;
        joined(echoing)
    }

    fn echo_connections(
        &self,
        count: usize,
    ) -> Result<(SocketAddr, JoinHandle<std::io::Result<()>>)> {
        let listener = self.to.run(|| TcpListener::bind(self.listening()))?;
        let address = self.destination(listener.local_addr()?);
        let echoing = self.far_end(move || {
            for _ in 0..count {
                let (mut stream, _) = listener.accept()?;
                stream.set_nodelay(true)?;
                let mut byte = [0];
                while stream.read(&mut byte)? == 1 {
                    stream.write_all(&byte)?;
                }
            }
            Ok(())
        });
        Ok((address, echoing))
    }

    /// The address to which a server binds.
    fn listening(&self) -> SocketAddr {
        let port = self.service.map_or(0, |_| services::TARGET_PORT);
        SocketAddr::new(self.address, port)
    }

    /// The address at which the client reaches a server.
    fn destination(&self, server: SocketAddr) -> SocketAddr {
        self.service
            .map_or(server, |address| SocketAddr::new(address, services::PORT))
    }

    fn near_end<T: Send>(&self, f: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        self.from.run(|| {
            pin()?;
            f()
        })
    }

    fn far_end<T: Send + 'static>(
        &self,
        f: impl FnOnce() -> std::io::Result<T> + Send + 'static,
    ) -> JoinHandle<std::io::Result<T>> {
        self.to.spawn(|| {
            pin()?;
            f()
        })
    }
}

/// Pins the calling thread to the last CPU. The kernel processes its packets on the same CPU.
pub fn pin() -> std::io::Result<()> {
    let count = std::thread::available_parallelism()?.get();
    let mut set = CpuSet::new();
    set.set(count - 1)?;
    Ok(sched_setaffinity(Pid::from_raw(0), &set)?)
}

/// The CPU time of the daemons.
pub fn cpu_time(members: &[Member]) -> Result<Duration> {
    members
        .iter()
        .map(|member| Ok(member.running()?.work()?.cpu))
        .sum()
}

fn connect(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

fn exchange(stream: &mut TcpStream) -> std::io::Result<()> {
    stream.write_all(&[1])?;
    stream.read_exact(&mut [0])
}

fn joined<T>(thread: JoinHandle<std::io::Result<T>>) -> Result<T> {
    let ended = thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    Ok(ended?)
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut sorted: Vec<f64> = values.collect();
    sorted.sort_by(f64::total_cmp);
    sorted[sorted.len() / 2]
}
