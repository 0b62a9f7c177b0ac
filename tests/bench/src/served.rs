//! Heddle and flanneld with Nodes from an API server: programming all peers, one change, and idle.
use std::net::{Ipv4Addr, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::ensure;
use lab::inspect::sh;
use lab::kubernetes::{ApiResponse, FakeApiServer};
use lab::{Daemon, Fabric, Node, Result, wait};
use netlink::{Mac, Monitor};
use serde_json::Value;

use crate::changes::{self, RANKS, time, wait_for_entry};
use crate::flanneld::{self, Backend, Flanneld};
use crate::peers::{self, IDLE, Idle, TIMEOUT, millis, peer};
use crate::progress;
use crate::row::{Findings, Row};
use crate::times::Times;

/// The second size is used for the idle measurement.
const SIZES: [u16; 3] = [10, IDLE, 5_000];
/// Contains the CIDRs of all peers.
const RANGE: &str = "10.0.0.0/8";

/// The measurements of one daemon.
struct Figures {
    empty: Duration,
    memory: f64,
    idle: Option<Idle>,
    changes: Option<Times>,
}

pub fn run() -> Result<Findings> {
    compare(&SIZES, Backend::Vxlan)
}

/// Compares the daemons with these numbers of peers.
pub fn compare(sizes: &[u16], backend: Backend) -> Result<Findings> {
    let mut findings = Findings::default();
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let name = flanneld::name();
    if name.is_none() {
        findings.skipped.push(flanneld::MISSING.to_owned());
    }
    for (number, &size) in (0..).zip(sizes) {
        progress(&format!("served: {size} peers, Heddle"));
        let own = format!("node{number}");
        let (api_server, mut member) = FakeApiServer::with_member(
            &fabric,
            &own,
            101 + number,
            nodes(&own, 101 + number, size, backend),
        )?;
        peers::remove_cluster_cidrs(&member)?;
        let mut routes = size;
        if backend == Backend::Wireguard {
            // An encrypted peer also has a route to its own address.
            routes *= 2;
            let keys = format!("encryption = \"required\"\ncluster_cidrs = [\"{RANGE}\"]");
            sh(
                member.node.space(),
                &format!("echo '{keys}' >>/etc/heddle/heddle.toml"),
            )?;
        }
        let empty = peers::start(&mut member, routes)?;
        let mut ours = measure(&api_server, member.running()?, size, empty)?;
        let mut targets = vec![(api_server, member.node.clone(), peers::DEVICE)];
        let (mut theirs, mut running) = (None, Vec::new());
        if let Some(name) = &name {
            progress(&format!("served: {size} peers, {name}"));
            let (own, host) = (format!("flannel{size}"), 201 + number);
            let server = SocketAddr::new([192, 0, 1, 1].into(), 8000 + u16::from(host));
            let api_server =
                FakeApiServer::start(fabric.space(), server, nodes(&own, host, size, backend))?;
            let node = Node::new(&own)?;
            fabric.join(&node, 1, host)?;
            let mut flanneld = Flanneld::on(&node, server, RANGE, backend)?;
            let empty = flanneld.start(size)?;
            theirs = Some((
                name.as_str(),
                measure(&api_server, flanneld.running()?, size, empty)?,
            ));
            targets.push((api_server, node, flanneld::DEVICE));
            running.push(flanneld);
        }
        if size != IDLE {
            progress(&format!("served: {size} peers, changes"));
            let mut times = measure_changes(&targets, size)?.into_iter();
            ours.changes = times.next();
            if let Some((_, theirs)) = &mut theirs {
                theirs.changes = times.next();
            }
        }
        member.stop(true)?;
        rows(&mut findings, size, &ours, theirs.as_ref());
    }
    Ok(findings)
}

/// For each API server with a node and its VXLAN device: the times from sending a changed Node
/// until the kernel has the entry.
pub fn measure_changes(targets: &[(FakeApiServer, Node, &str)], size: u16) -> Result<Vec<Times>> {
    time(targets.len(), |daemon, n| {
        let (api_server, node, device) = &targets[daemon];
        let device = peers::index(node, device)?;
        let changed = served(n % size, (n / size).is_multiple_of(2), Backend::Vxlan);
        let mut events = node.run(Monitor::route)?;
        let start = Instant::now();
        api_server.update_nodes(vec![changed]);
        wait_for_entry(&mut events, device, start)
    })
}

/// The node `own`, which is host `host` on switch 1, and `size` peers.
pub fn nodes(own: &str, host: u8, size: u16, backend: Backend) -> ApiResponse {
    let endpoint = Ipv4Addr::new(192, 0, 1, host);
    let own = flanneld::node(
        own,
        endpoint,
        "10.31.0.0/24",
        Mac::from([2, 2, 0, 0, 0, host]),
        backend,
    );
    let peers = (0..size).map(|n| served(n, false, backend));
    ApiResponse::Nodes(peers.chain([own]).collect())
}

fn served(n: u16, moved: bool, backend: Backend) -> (String, Value) {
    let ((endpoint, cidr), [high, low]) = (peer(n, moved), n.to_be_bytes());
    let mac = Mac::from([2, 1, 0, 0, high, low]);
    flanneld::node(&format!("p{n}"), endpoint, &cidr, mac, backend)
}

fn measure(
    api_server: &FakeApiServer,
    daemon: &Daemon,
    size: u16,
    empty: Duration,
) -> Result<Figures> {
    wait::until(TIMEOUT, "a watch", || {
        ensure!(api_server.open_watches() == 1, "none: {}", daemon.log()?);
        Ok(())
    })?;
    thread::sleep(Duration::from_secs(3));
    Ok(Figures {
        empty,
        memory: daemon.memory()?,
        idle: (size == IDLE).then(|| Idle::of(daemon)).transpose()?,
        changes: None,
    })
}

fn rows(findings: &mut Findings, size: u16, ours: &Figures, theirs: Option<&(&str, Figures)>) {
    let mut add = |row: Row, figure: &dyn Fn(&Figures) -> Option<f64>| {
        let peer = theirs.and_then(|(name, theirs)| Some((*name, figure(theirs)?)));
        findings.rows.extend(row.beside(peer.into_iter()));
    };
    let row = |id: &str, what: &str, unit, figure| {
        let what = format!("{size} peers from an API server, {what}");
        Row::new(format!("served.{id}.{size}"), what, unit, figure)
    };
    add(
        row(
            "empty",
            "from empty, with the daemon's start",
            "ms",
            millis(ours.empty),
        ),
        &|of| Some(millis(of.empty)),
    );
    add(
        row("memory", "the daemon's memory", "MiB", ours.memory),
        &|of| Some(of.memory),
    );
    if let Some(idle) = &ours.idle {
        add(
            row("idle.cpu", "idle daemon: of a core", "%", idle.core),
            &|of| of.idle.as_ref().map(|idle| idle.core),
        );
        add(
            row(
                "idle.wakeups",
                "idle daemon: wake-ups",
                "a second",
                idle.wakeups,
            ),
            &|of| of.idle.as_ref().map(|idle| idle.wakeups),
        );
    }
    if let Some(times) = &ours.changes {
        let rows = changes::rows("watch", size, "watch event", times);
        for (row, (rank, _)) in rows.into_iter().zip(RANKS) {
            add(row, &|of| {
                of.changes.as_ref().map(|times| times.micros(rank))
            });
        }
    }
}
