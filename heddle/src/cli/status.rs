//! `heddle status`, `heddle peers` and `heddle nodes`: the status of the daemon as text.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use cli_common::output::{Failure, Format, Result, exit_code, is_reader_gone, table, wrapped};
use diagnosis::client;
use itertools::Itertools;
use node_api::config::{Config, Encryption};
use node_api::status::{Peer, PeerState, Status};
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// `heddle status`. Waits at most this long until the daemon responds and the node is ready. With `watch`, also prints each change until
/// nothing reads the output any more.
pub async fn status(config: &Config, wait: Duration, watch: bool, format: Format) -> Result {
    let deadline = Instant::now() + wait;
    let mut status = loop {
        match request(config).await {
            Ok(status) if status.ready => break status,
            result if Instant::now() >= deadline => break result?,
            _ => sleep(POLL_INTERVAL).await,
        }
    };
    format.print(&status, status_text)?;
    while watch && !is_reader_gone() {
        sleep(POLL_INTERVAL).await;
        // The daemon does not respond while it is restarted.
        let Ok(current) = request(config).await else {
            continue;
        };
        if status_text(&current, usize::MAX) != status_text(&status, usize::MAX) {
            format.print(&current, status_text)?;
            status = current;
        }
    }
    Ok(exit_code(status.ready))
}

/// `heddle nodes`.
pub async fn nodes(config: &Config, format: Format) -> Result {
    format.print(&request(config).await?, nodes_text)?;
    Ok(ExitCode::SUCCESS)
}

/// `heddle peers`.
pub async fn peers(config: &Config, format: Format) -> Result {
    let status = request(config).await?;
    format.print(&status, peers_text)?;
    let mut peers = status.peers.values();
    Ok(exit_code(
        peers.all(|peer| peer.state == PeerState::Established),
    ))
}

/// The status of this node.
pub async fn request(config: &Config) -> Result<Status> {
    let status = client::get(&config.run_dir, "/status").await;
    status.map_err(Failure::unavailable)
}

pub fn status_text(status: &Status, columns: usize) -> String {
    let underlay = status.underlay.as_deref().unwrap_or("none");
    let mtu = status.mtu.map(|mtu| mtu.to_string());
    let mut text = String::new();
    let mut line = |name: &str, value: &str| {
        let _ = writeln!(
            text,
            "{}",
            wrapped(columns, &format!("{name:>10}: "), value)
        );
    };
    line(
        "node",
        &format!("{} (heddle {})", status.node, status.version),
    );
    line("state", if status.ready { "ready" } else { "not ready" });
    line("pod CIDRs", &join(&status.pod_cidrs));
    line(
        "underlay",
        &format!("{underlay}, {}", join(&status.endpoints)),
    );
    line("MTU", mtu.as_deref().unwrap_or("unknown"));
    line(
        "conflist",
        status.conflist.as_deref().unwrap_or("not in place"),
    );
    line("peers", &count_by_state(status));
    if let Some(encryption) = &status.encryption {
        let mode = match encryption.mode {
            Encryption::Off => "off",
            Encryption::Preferred => "preferred",
            Encryption::Required => "required",
        };
        let key = &encryption.public_key;
        line("encryption", &format!("{mode}, public key {key}"));
    }
    if let Some(fast_path) = &status.fast_path {
        line(
            "fast path",
            &match &fast_path.problem {
                Some(problem) => format!("not available: {problem}"),
                None => format!(
                    "{} pods, {} connections, {} packets",
                    fast_path.links, fast_path.connections, fast_path.packets
                ),
            },
        );
        for obstacle in &fast_path.obstacles {
            line("slow path", obstacle);
        }
    }
    if let Some(policy) = &status.network_policy {
        let pods = policy.isolated_pods;
        line("policies", &format!("in force for {pods} pods"));
    }
    if let Some(services) = &status.services {
        line("services", &services.to_string());
    }
    let (passes, writes) = (status.passes, status.writes);
    line(
        "kernel",
        &format!("{passes} passes, {writes} changes since the start"),
    );
    for note in &status.notes {
        line("note", note);
    }
    for (reason, count) in &status.drops {
        line(
            "dropped",
            &format!("{count} packets in the last 10 seconds: {reason}"),
        );
    }
    for warning in &status.warnings {
        line("warning", &warning.text);
    }
    for problem in &status.problems {
        line("problem", problem);
    }
    text
}

fn count_by_state(status: &Status) -> String {
    let mut states: BTreeMap<String, usize> = BTreeMap::new();
    for peer in status.peers.values() {
        *states.entry(peer.state.to_string()).or_default() += 1;
    }
    if states.is_empty() {
        return "none".into();
    }
    let states = states
        .iter()
        .map(|(state, count)| format!("{count} {state}"));
    format!("{} ({})", status.peers.len(), states.format(", "))
}

pub fn peers_text(status: &Status, columns: usize) -> String {
    let header = [
        "PEER",
        "ENDPOINT",
        "STATE",
        "PATH",
        "MTU",
        "RTT",
        "LOSS",
        "NEXT",
        "POD CIDRS",
    ];
    let mut rows = vec![header.map(str::to_owned)];
    rows.extend(status.peers.iter().map(|(name, peer)| row(name, peer)));
    let mut text = table(columns, &rows);
    if status.encryption.is_some() {
        text += "\n";
        text += &table(columns, &tunnel_rows(status));
    }
    for (name, peer) in &status.peers {
        let relay = peer
            .relay
            .as_ref()
            .map(|relay| format!("through {}, because {}", relay.node, relay.reason));
        for reason in peer.reason.iter().chain(&relay) {
            let _ = writeln!(text, "{}", wrapped(columns, &format!("{name}: "), reason));
        }
    }
    text
}

/// The encrypted connections.
fn tunnel_rows(status: &Status) -> Vec<[String; 5]> {
    let header = ["PEER", "LAST HANDSHAKE", "RECEIVED", "SENT", "ROUTE"].map(str::to_owned);
    let peers = status.peers.iter().map(|(name, peer)| {
        let Some(tunnel) = &peer.tunnel else {
            return [name.as_str(), "not encrypted", "-", "-", "-"].map(str::to_owned);
        };
        let handshake = tunnel.handshake_s.map(|seconds| format!("{seconds} s ago"));
        [
            name.clone(),
            handshake.unwrap_or_else(|| "none".to_owned()),
            format!("{} bytes", tunnel.received_bytes),
            format!("{} bytes", tunnel.sent_bytes),
            peer.relay.as_ref().map_or_else(
                || "direct".to_owned(),
                |relay| format!("through {}", relay.node),
            ),
        ]
    });
    std::iter::once(header).chain(peers).collect()
}

/// This node is the first one.
pub fn nodes_text(status: &Status, columns: usize) -> String {
    let state = if status.ready { "ready" } else { "not ready" };
    let header = ["NODE", "STATE", "ENDPOINT", "POD CIDRS"].map(str::to_owned);
    let own = [
        status.node.clone(),
        state.to_owned(),
        or_dash(status.endpoints.first()),
        join(&status.pod_cidrs),
    ];
    let peers = status.peers.iter().map(|(name, peer)| {
        [
            name.clone(),
            peer.state.to_string(),
            endpoint(peer),
            join(&peer.pod_cidrs),
        ]
    });
    table(
        columns,
        &[header, own].into_iter().chain(peers).collect_vec(),
    )
}

fn row(name: &str, peer: &Peer) -> [String; 9] {
    [
        name.to_owned(),
        endpoint(peer),
        peer.state.to_string(),
        peer.path.to_string(),
        or_dash(peer.mtu),
        or_dash(peer.rtt_us.map(|rtt| format!("{rtt}µs"))),
        or_dash(peer.loss_percent.map(|loss| format!("{loss}%"))),
        or_dash(peer.next_probe_s.map(|seconds| format!("{seconds}s"))),
        join(&peer.pod_cidrs),
    ]
}

fn endpoint(peer: &Peer) -> String {
    if peer.is_hidden {
        "hidden".into()
    } else {
        or_dash(peer.endpoint)
    }
}

fn or_dash(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".into(), |value| value.to_string())
}

fn join(values: &[impl Display]) -> String {
    match values.is_empty() {
        true => "none".into(),
        false => values.iter().join(", "),
    }
}
