//! What the tracked flows of a pod cost its new connections, with the default limit for them.
use std::net::UdpSocket;
use std::time::Instant;

use anyhow::ensure;
use lab::Result;
use lab::inspect::sh;
use lab::overlay::Cluster;

use super::{CONNECTIONS, TestPath, connect, exchange, joined, paths};
use crate::progress;
use crate::row::{Findings, Row};
use crate::times::{MEDIAN, Times};

const ROUNDS: usize = 31;
/// Each socket sends a datagram to this number of ports.
const PORTS: u16 = 1000;
const SOCKETS: u16 = 60;
const FLOWS: u32 = PORTS as u32 * SOCKETS as u32;

/// Compares two clusters, of which one has the flows.
pub fn run() -> Result<Findings> {
    let mut sides = Vec::new();
    for name in ["Heddle", "without flows"] {
        let cluster = paths::with_gossip(None, paths::Families::Both, "")?;
        let path = paths::between_pods(name, &cluster)?;
        sides.push((cluster, path, Times::default()));
    }
    add_flows(&sides[0].0, &sides[0].1)?;
    for round in 1..=ROUNDS {
        progress(&format!("busy pod: round {round} of {ROUNDS}"));
        for (_, path, times) in &mut sides {
            measure(path, times)?;
        }
    }
    let what = format!("connect() of a pod with {FLOWS} tracked flows");
    let row = Row::time("busy_pod.connect.p50", what, &sides[0].2, MEDIAN);
    Ok(Findings {
        rows: vec![row.peer(sides[1].1.name, sides[1].2.micros(MEDIAN))],
        ..Findings::default()
    })
}

fn add_flows(cluster: &Cluster, path: &TestPath) -> Result {
    let node = cluster.members[0].node.space();
    sh(
        node,
        "sysctl -qw net.netfilter.nf_conntrack_udp_timeout=600",
    )?;
    path.from.run(|| -> Result {
        for source_port in 10_000..10_000 + SOCKETS {
            let socket = UdpSocket::bind(("0.0.0.0", source_port))?;
            for port in 20_000..20_000 + PORTS {
                socket.send_to(b"x", (path.address, port))?;
            }
        }
        Ok(())
    })?;
    let count: u32 = sh(node, "sysctl -n net.netfilter.nf_conntrack_count")?
        .trim()
        .parse()?;
    ensure!(count >= FLOWS, "only {count} flows are tracked");
    Ok(())
}

fn measure(path: &TestPath, times: &mut Times) -> Result {
    let (address, echoing) = path.echo_connections(CONNECTIONS)?;
    path.near_end(|| -> Result {
        for _ in 0..CONNECTIONS {
            let start = Instant::now();
            let mut stream = connect(address)?;
            times.push(start.elapsed());
            exchange(&mut stream)?;
        }
        Ok(())
    })?;
    joined(echoing)
}
