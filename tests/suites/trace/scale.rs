//! The CPU time of a trace on a node with 1,000 peers.
use std::fmt::Write;
use std::fs;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::Cluster;
use lab::{Result, wait};

use super::{TIMEOUT, trace};

const PEERS: usize = 1_000;
/// In seconds, for a debug build. A release build needs a fraction of this.
const CPU_LIMIT: f64 = 1.5;

pub fn trace_is_fast_with_1000_peers() -> Result {
    let mut cluster = Cluster::new("membership = \"static\"")?;
    let mut nodes = String::new();
    for number in 1..=PEERS + 1 {
        let endpoint = match number {
            1 => "192.0.1.11".to_owned(),
            3 => "192.0.2.13".to_owned(),
            _ => format!("198.18.{}.{}", number / 256, number % 256),
        };
        writeln!(
            nodes,
            "[[node]]\nname = \"n{number}\"\nendpoints = [\"{endpoint}\"]\npod_cidrs = [\"10.32.{}.{}/26\"]",
            number / 4,
            number % 4 * 64
        )?;
    }
    cluster.members.remove(1);
    for member in &mut cluster.members {
        member
            .node
            .run(|| fs::write("/etc/heddle/nodes.toml", &nodes))?;
        member.start()?;
    }
    for member in &cluster.members {
        member.wait_for("1,000 peers", |status| {
            let peers = status["peers"].as_object();
            peers.map_or(0, serde_json::Map::len) == PEERS && status["ready"] == true
        })?;
    }
    let from = cluster.members[0].add_pod("pod")?.addresses[0].to_string();
    let to = cluster.members[1].add_pod("pod")?.addresses[0].to_string();
    let first = &cluster.members[0];
    wait::until(TIMEOUT, "trace that arrives", || {
        let (success, trace) = trace(first, &from, &to)?;
        ensure!(success, "{trace:#}");
        Ok(())
    })?;
    // The last line is the user and system time of the shell's children: `0m0.120000s 0m0.030000s`.
    let script = format!("/opt/cni/heddle trace {from} {to} >/dev/null || true; times");
    let times = sh(first.node.space(), &script)?;
    let mut seconds = 0.0;
    for time in times.split_whitespace().skip(2) {
        let (minutes, rest) = time.split_once('m').context(times.clone())?;
        seconds += 60.0 * minutes.parse::<f64>()? + rest.trim_end_matches('s').parse::<f64>()?;
    }
    ensure!(seconds < CPU_LIMIT, "{times}");
    Ok(())
}
