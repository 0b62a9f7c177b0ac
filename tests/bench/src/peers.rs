//! The daemon with many peers: the time to program all of them or a tenth, memory, and load when
//! idle.
use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use lab::overlay::Member;
use lab::{Daemon, Fabric, Node, Result};
use netlink::link::{Vxlan, VxlanInfo};
use netlink::{FdbEntry, Handle, Mac, Neighbour, Request, Route, RouteFilter};

use crate::progress;
use crate::row::{Findings, Line, Plot, Row};

const SIZES: [u16; 4] = [100, 1_000, 5_000, 10_000];
pub const IDLE: u16 = 1_000;
/// The threads for blocking calls end this long after the last call of the start.
const END_OF_START: Duration = Duration::from_secs(10);
/// With [`IDLE`] peers, the daemon reads WireGuard's counters once in this time.
const IDLE_FOR: Duration = Duration::from_secs(30);
const MIN_PAUSE: Duration = Duration::from_millis(1);
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// With WireGuard, the time that flanneld needs for a peer grows with the number of peers.
const PROGRAMMING_TIMEOUT: Duration = Duration::from_secs(900);
pub const DEVICE: &str = "vxlan.heddle";
/// The protocol number of the daemon's routes.
const PROTOCOL: u8 = 176;

pub fn run() -> Result<Findings> {
    let mut findings = Findings::default();
    let (mut heddle, mut by_hand) = (Vec::new(), Vec::new());
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    for (number, size) in (0..).zip(SIZES) {
        progress(&format!("peers: {size}"));
        let mut large = Large::new(&fabric, number, size)?;
        let empty = large.start()?;
        let (single, batched) = (program_as_flannel(size, 1)?, program_as_flannel(size, 250)?);
        let what = |what: &str| format!("{size} peers, {what}");
        findings.rows.extend(
            Row::new(
                format!("peers.empty.{size}"),
                what("from empty, with the daemon's start"),
                "ms",
                millis(empty),
            )
            .beside(
                [
                    ("rows one by one, in a loop", millis(single)),
                    ("rows in batches, in a loop", millis(batched)),
                ]
                .into_iter(),
            ),
        );
        heddle.push((f64::from(size), millis(empty)));
        by_hand.push((f64::from(size), millis(single)));
        thread::sleep(Duration::from_secs(3));
        let memory = large.member.memory()?;
        findings.rows.push(Row::new(
            format!("peers.memory.{size}"),
            what("the daemon's memory"),
            "MiB",
            memory,
        ));
        if size == IDLE {
            progress("peers: idle");
            let idle = Idle::of(large.member.running()?)?;
            let row = |id, title, unit, figure| {
                Row::new(id, what(&format!("idle daemon: {title}")), unit, figure)
            };
            findings.rows.extend([
                row("peers.idle.cpu", "of a core", "%", idle.core),
                row("peers.idle.wakeups", "wake-ups", "a second", idle.wakeups),
            ]);
        }
        let (restarted, writes) = large.restart()?;
        findings.rows.push(Row::new(
            format!("peers.unchanged.{size}"),
            what("unchanged, restart of the daemon"),
            "ms",
            millis(restarted),
        ));
        findings.rows.push(Row::new(
            format!("peers.writes.{size}"),
            what("its writes to the kernel then"),
            "count",
            writes,
        ));
        let churn = large.churn()?;
        findings.rows.push(Row::new(
            format!("peers.churn.{size}"),
            what("a tenth of them has moved"),
            "ms",
            millis(churn),
        ));
        large.member.stop(true)?;
    }
    findings.plots.push(Plot {
        file: "peers",
        title: "Peers from empty to the kernel",
        x: "peers",
        y: "time (ms)",
        lines: vec![
            Line {
                name: "Heddle, with its start".into(),
                points: heddle,
            },
            Line {
                name: "route, neighbour, FDB one by one".into(),
                points: by_hand,
            },
        ],
    });
    Ok(findings)
}

/// Removes `cluster_cidrs` from the configuration: that of the lab is too small for thousands of
/// nodes.
pub fn remove_cluster_cidrs(member: &Member) -> Result {
    member.node.run(|| -> Result {
        let config = fs::read_to_string("/etc/heddle/heddle.toml")?.replace("cluster_cidrs", "#");
        Ok(fs::write("/etc/heddle/heddle.toml", config)?)
    })
}

pub fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// The underlay address and the pod CIDR of peer `n`. `moved` selects another underlay address.
pub fn peer(n: u16, moved: bool) -> (Ipv4Addr, String) {
    let [high, low] = n.to_be_bytes();
    (
        Ipv4Addr::new(198, 18 + u8::from(moved), high, low),
        format!("10.{}.{low}.0/24", 32 + high),
    )
}

/// A node with a file of many peers.
pub struct Large {
    pub member: Member,
    size: u16,
    moved: BTreeSet<u16>,
}

impl Large {
    pub fn new(fabric: &Fabric, number: u8, size: u16) -> Result<Large> {
        let config = "membership = \"static\"\nmasquerade = false";
        let name = format!("large{number}");
        let member = Member::new(fabric, &name, 1, 11 + number, config)?;
        remove_cluster_cidrs(&member)?;
        let large = Large {
            member,
            size,
            moved: BTreeSet::new(),
        };
        large.write()?;
        Ok(large)
    }

    /// Replaces the file of nodes; returns the time of the replacement.
    fn write(&self) -> Result<Instant> {
        let name = self.member.node.name();
        let mut nodes = format!(
            "[[node]]\nname = \"{name}\"\nendpoints = [\"192.0.1.11\"]\npod_cidrs = [\"10.31.0.0/24\"]\n"
        );
        for n in 0..self.size {
            let (endpoint, cidr) = peer(n, self.moved.contains(&n));
            write!(
                nodes,
                "[[node]]\nname = \"p{n}\"\nendpoints = [\"{endpoint}\"]\npod_cidrs = [\"{cidr}\"]\n"
            )?;
        }
        self.member.node.run(|| -> Result<Instant> {
            fs::write("/etc/heddle/nodes.new", nodes)?;
            let start = Instant::now();
            fs::rename("/etc/heddle/nodes.new", "/etc/heddle/nodes.toml")?;
            Ok(start)
        })
    }

    pub fn start(&mut self) -> Result<Duration> {
        start(&mut self.member, self.size)
    }

    /// Restarts the daemon; returns the time until the first pass, and the number of writes to the
    /// kernel.
    pub fn restart(&mut self) -> Result<(Duration, f64)> {
        self.member.stop(true)?;
        let start = Instant::now();
        self.member.start()?;
        let status = poll(TIMEOUT, || {
            let status = self.member.status()?;
            let peers = status["peers"].as_object().map_or(0, serde_json::Map::len);
            ensure!(peers == usize::from(self.size), "{peers} peers");
            Ok(status)
        })?;
        let took = start.elapsed();
        Ok((took, status["writes"].as_f64().context("writes")?))
    }

    /// Changes the addresses of a tenth of the peers; returns the time until the kernel is updated.
    pub fn churn(&mut self) -> Result<Duration> {
        self.moved = (0..self.size).filter(|n| n % 10 == 0).collect();
        let start = self.write()?;
        let moved = |row: &FdbEntry| matches!(row.dst, IpAddr::V4(ip) if ip.octets()[1] == 19);
        let device = index(&self.member.node, DEVICE)?;
        self.member.node.run(|| {
            let mut handle = Handle::new()?;
            poll(TIMEOUT, || {
                let rows = handle.fdb(device)?.into_iter().filter(moved).count();
                ensure!(rows == self.moved.len(), "{rows} rows");
                Ok(())
            })
        })?;
        Ok(start.elapsed())
    }

    /// Changes the address of one peer.
    pub fn change_one(&mut self, n: u16) -> Result<Instant> {
        let n = n % self.size;
        if !self.moved.remove(&n) {
            self.moved.insert(n);
        }
        self.write()
    }
}

/// The load of a daemon without changes.
pub struct Idle {
    /// CPU time, in percent of one CPU.
    pub core: f64,
    /// Wake-ups per second.
    pub wakeups: f64,
}

impl Idle {
    pub fn of(daemon: &Daemon) -> Result<Idle> {
        thread::sleep(END_OF_START);
        let start = Instant::now();
        let cpu_before = daemon.work()?.cpu;
        let mut by_thread = daemon.wakeups_by_thread()?;
        let wakeups_before: u64 = by_thread.values().sum();
        while start.elapsed() < IDLE_FOR {
            thread::sleep(Duration::from_secs(1));
            // The count of a thread ends with it, so the last one that was read is kept.
            by_thread.extend(daemon.wakeups_by_thread()?);
        }
        let cpu = daemon.work()?.cpu - cpu_before;
        let wakeups = by_thread.values().sum::<u64>() - wakeups_before;
        let seconds = start.elapsed().as_secs_f64();
        Ok(Idle {
            core: cpu.as_secs_f64() / seconds * 100.0,
            wakeups: wakeups as f64 / seconds,
        })
    }
}

/// Starts a daemon; returns the time until it has this many routes.
pub fn start(member: &mut Member, routes: u16) -> Result<Duration> {
    let start = Instant::now();
    member.start()?;
    let ours = RouteFilter {
        protocol: Some(PROTOCOL),
        ..RouteFilter::default()
    };
    wait_for_routes(&member.node, routes, |handle| {
        Ok(handle.routes(ours)?.len())
    })?;
    Ok(start.elapsed())
}

/// Waits until `count` returns `size` routes.
pub fn wait_for_routes(
    node: &Node,
    size: u16,
    count: impl Fn(&mut Handle) -> Result<usize> + Sync,
) -> Result {
    node.run(|| {
        let mut handle = Handle::new()?;
        poll(PROGRAMMING_TIMEOUT, || {
            let routes = count(&mut handle)?;
            ensure!(routes == usize::from(size), "{routes} routes");
            Ok(())
        })
    })
}

/// Repeats an attempt until it succeeds. The pauses are short enough to measure a time, and leave
/// most of a CPU to the daemon.
fn poll<T>(timeout: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + timeout;
    loop {
        let start = Instant::now();
        match attempt() {
            Err(_) if start < deadline => thread::sleep(MIN_PAUSE.max(2 * start.elapsed())),
            result => return result,
        }
    }
}

pub fn index(node: &Node, name: &str) -> Result<u32> {
    node.run(|| {
        let link = Handle::new()?.link(name)?;
        Ok(link.with_context(|| name.to_owned())?.index)
    })
}

/// Programs peers as flannel does: a neighbour, an FDB entry and a route with its own gateway for
/// each. Returns the time.
fn program_as_flannel(size: u16, concurrent: usize) -> Result<Duration> {
    let node = Node::new("gateways")?;
    node.run(|| {
        let mut handle = Handle::new()?;
        let info = VxlanInfo {
            vni: 1,
            local: Some(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            port: 8472,
            learning: false,
        };
        let vxlan = Vxlan {
            name: "flannel.1",
            info,
            mac: Mac::from([2, 0, 0, 0, 0, 1]),
            mtu: 1450,
        };
        handle.execute(vec![vxlan.request()])?;
        let dev = handle
            .link("flannel.1")?
            .map(|link| link.index)
            .unwrap_or_default();
        let start = Instant::now();
        let mut batch: Vec<Request> = Vec::new();
        for n in 0..size {
            let (endpoint, cidr) = peer(n, false);
            let [high, low] = n.to_be_bytes();
            let (mac, gw) = (
                Mac::from([2, 1, 0, 0, high, low]),
                IpAddr::from([10, 32 + high, low, 0]),
            );
            let route = Route {
                gw: Some(gw),
                dev: Some(dev),
                onlink: true,
                ..Route::to(cidr.parse()?)
            };
            let neighbour = Neighbour {
                dev,
                ip: gw,
                mac,
                protocol: None,
            };
            let fdb = FdbEntry {
                dev,
                mac,
                dst: endpoint.into(),
                port: None,
                via: None,
            };
            for request in [neighbour.replace(), fdb.replace(), route.replace()] {
                batch.push(request);
                if batch.len() >= concurrent {
                    handle.execute(std::mem::take(&mut batch))?;
                }
            }
        }
        handle.execute(batch)?;
        Ok(start.elapsed())
    })
}
