//! `heddle status`: the verdict, the facts about this node, and the peers of a small cluster.

mod encryption;
mod verdict;

use std::time::{Duration, Instant};

use cli_common::options;
use cli_common::output::{
    Result, UNLIMITED_COLUMNS, exit_code, is_reader_gone, readiness, wrapped_line,
};
use local_node::api;
use node_api::config::{Config, MembershipKind};
use node_api::status::{EncryptionMode, Status};
use tokio::time::sleep;

use super::peers::{self, MAX_LISTED_PEERS, list_or_none};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Rendering options for the status.
#[derive(Clone, Copy, Debug)]
pub struct StatusView {
    pub membership: MembershipKind,
    pub is_verbose: bool,
}

/// Waits up to `--wait` for the daemon to respond and the node to be ready. With `--watch`, then
/// prints each change until the output is closed.
pub async fn run(config: &Config, options: options::Status) -> Result {
    let format = options.format;
    let view = StatusView {
        membership: config.membership,
        is_verbose: options.verbose || !format.is_text(),
    };
    let text = |status: &Status, columns| view.text(status, columns);
    let deadline = Instant::now() + Duration::from_secs(options.wait.unwrap_or(0));
    let mut status = loop {
        match api::status(config).await {
            Ok(status) if status.ready => break status,
            result if Instant::now() >= deadline => break result?,
            // The daemon is not ready, or does not respond yet.
            _ => sleep(POLL_INTERVAL).await,
        }
    };
    format.print(&status, text)?;
    while options.watch && !is_reader_gone() {
        sleep(POLL_INTERVAL).await;
        // The daemon doesn't respond while it's restarting.
        let Ok(current) = api::status(config).await else {
            continue;
        };
        // Don't compare the peer table, because round-trip times change with every probe.
        if view.summary(&current, UNLIMITED_COLUMNS) != view.summary(&status, UNLIMITED_COLUMNS) {
            format.print(&current, text)?;
            status = current;
        }
    }
    Ok(exit_code(status.ready))
}

impl StatusView {
    /// The summary, and the table of the peers if there are only a few.
    pub fn text(self, status: &Status, columns: usize) -> String {
        let summary = self.summary(status, columns);
        if (1..=MAX_LISTED_PEERS).contains(&status.peers.len()) {
            return format!("{summary}\n{}", peers::brief_text(status, columns));
        }
        summary
    }

    /// The verdict, then the facts and remarks about this node.
    fn summary(self, status: &Status, columns: usize) -> String {
        let mut text = verdict::text(status, self.membership, columns) + "\n";
        let mut lines = facts(status);
        if self.is_verbose {
            lines.extend(encryption::reasons(status));
            lines.extend(internals(status));
        }
        lines.extend(remarks(status));
        for (name, value) in lines {
            text += &wrapped_line(columns, &format!("{name:>10}: "), &value);
        }
        text
    }
}

/// A name and a value.
type Line = (&'static str, String);

/// The lines that are always shown, and one for each optional feature that is on.
fn facts(status: &Status) -> Vec<Line> {
    let underlay = status.underlay.as_deref().unwrap_or("none");
    let mut lines = vec![
        (
            "node",
            format!("{} (heddle {})", status.node, status.version),
        ),
        ("state", readiness(status.ready).to_owned()),
        ("subnets", list_or_none(&status.pod_cidrs)),
        (
            "underlay",
            format!("{underlay}, {}", list_or_none(&status.endpoints)),
        ),
        (
            "MTU",
            status
                .mtu
                .map_or_else(|| "unknown".to_owned(), |mtu| mtu.to_string()),
        ),
        (
            "peers",
            established_of(status.established_peers().count(), status.peers.len()),
        ),
    ];
    if let Some(encryption) = &status.encryption {
        let mode = match encryption.mode {
            EncryptionMode::Off | EncryptionMode::Preferred => "auto",
            EncryptionMode::Required => "required",
        };
        lines.push((
            "encryption",
            format!("{mode}, public key {}", encryption.public_key),
        ));
    }
    if let Some(policy) = &status.network_policy {
        lines.push((
            "policies",
            format!("enforced for {} pods", policy.isolated_pods),
        ));
    }
    if let Some(services) = &status.services {
        lines.push(("services", services.to_string()));
    }
    if let Some(fast_path) = &status.fast_path
        && fast_path.problem.is_none()
    {
        let counts = format!(
            "{} pods, {} connections, {} packets",
            fast_path.links, fast_path.connections, fast_path.packets
        );
        lines.push(("fast path", counts));
        if fast_path.open_pairs {
            let packets = fast_path.open_packets;
            lines.push(("open pairs", format!("active, {packets} packets")));
        }
    }
    lines
}

/// The lines of `--verbose`.
fn internals(status: &Status) -> Vec<Line> {
    let mut lines = vec![
        (
            "conflist",
            status
                .conflist
                .as_deref()
                .unwrap_or("not in place")
                .to_owned(),
        ),
        (
            "kernel",
            format!(
                "{} sync runs, {} changes since startup",
                status.passes, status.writes
            ),
        ),
    ];
    if let Some(fast_path) = &status.fast_path {
        if let Some(problem) = &fast_path.problem {
            lines.push(("fast path", format!("not available: {problem}")));
        }
        for obstacle in fast_path.obstacles.iter().chain(&fast_path.link_obstacles) {
            lines.push(("slow path", obstacle.clone()));
        }
        for (path, obstacle) in [
            ("open pairs", &fast_path.open_pairs_obstacle),
            ("past bridge", &fast_path.bridge_obstacle),
            ("shortcut", &fast_path.shortcut_obstacle),
        ] {
            if let Some(obstacle) = obstacle {
                lines.push((path, format!("off, because {obstacle}")));
            }
        }
    }
    lines
}

/// The notes, dropped packets, warnings and problems. The most serious lines are last.
fn remarks(status: &Status) -> Vec<Line> {
    let notes = status.notes.iter().map(|note| ("note", note.clone()));
    let drops = status.drops.iter().map(|(reason, count)| {
        (
            "dropped",
            format!("{count} packets in the last 10 seconds: {reason}"),
        )
    });
    let warnings = status
        .warnings
        .iter()
        .map(|warning| ("warning", warning.text.clone()));
    let problems = status
        .problems
        .iter()
        .map(|problem| ("problem", problem.clone()));
    notes.chain(drops).chain(warnings).chain(problems).collect()
}

pub fn established_of(established: usize, peers: usize) -> String {
    if peers == 0 {
        return "none".to_owned();
    }
    format!("{established} of {peers} established")
}
