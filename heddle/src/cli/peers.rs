//! `heddle peers` and `heddle nodes`: the other nodes as tables.

use std::fmt::Display;
use std::process::ExitCode;

use cli_common::output::{Format, Result, exit_code, round_trip, table, wrapped_line};
use itertools::Itertools;
use node_api::status::{Peer, PeerState, Status};

/// The maximum number of peers that `heddle status` lists. With more, the output would not fit a
/// 24-line terminal, and the line with the node's overall state would scroll out of view.
pub const MAX_LISTED_PEERS: usize = 10;

pub fn nodes(status: &Status, format: Format) -> Result {
    format.print(status, nodes_text)?;
    Ok(ExitCode::SUCCESS)
}

pub fn peers(status: &Status, format: Format) -> Result {
    format.print(status, peers_text)?;
    let are_all_established = status.established_peers().count() == status.peers.len();
    Ok(exit_code(are_all_established))
}

/// Renders `heddle peers`: the peer table, the tunnel table if WireGuard runs, and the reasons
/// for any problems.
pub fn peers_text(status: &Status, columns: usize) -> String {
    let header = [
        "PEER", "ENDPOINT", "STATE", "PATH", "MTU", "RTT", "LOSS", "SUBNETS",
    ];
    let mut rows = vec![header.map(str::to_owned)];
    rows.extend(status.peers.iter().map(|(name, peer)| row(name, peer)));
    let mut text = table(columns, &rows);
    if status.encryption.is_some() {
        text += "\n";
        text += &table(columns, &tunnel_rows(status));
    }
    text + &reasons(status, columns)
}

/// The peers in `heddle status`.
pub fn brief_text(status: &Status, columns: usize) -> String {
    let mut rows = vec![["PEER", "ENDPOINT", "STATE", "PATH", "RTT"].map(str::to_owned)];
    for (name, peer) in &status.peers {
        let [name, endpoint, state, path, _mtu, rtt, ..] = row(name, peer);
        rows.push([name, endpoint, state, path, rtt]);
    }
    table(columns, &rows) + &reasons(status, columns)
}

/// The lines below the peer table. They explain why a peer is not established, why its IPv6 packets
/// are lost, why its traffic is not encrypted yet, or why it needs a relay.
fn reasons(status: &Status, columns: usize) -> String {
    let mut text = String::new();
    for (name, peer) in &status.peers {
        let head = format!("{name}: ");
        for reason in peer.reason.iter().chain(&peer.ipv6_problem) {
            text += &wrapped_line(columns, &head, reason);
        }
        if let Some(awaited) = peer.pending_encryption {
            let reason = format!("not encrypted yet, because {awaited}");
            text += &wrapped_line(columns, &head, &reason);
        }
        if let Some(relay) = &peer.relay {
            let reason = format!("through {}, because {}", relay.node, relay.reason);
            text += &wrapped_line(columns, &head, &reason);
        }
    }
    text
}

/// The table of the WireGuard tunnels: a header, and a row for each peer.
fn tunnel_rows(status: &Status) -> Vec<[String; 5]> {
    let header = ["PEER", "LAST HANDSHAKE", "RECEIVED", "SENT", "ROUTE"].map(str::to_owned);
    let peers = status.peers.iter().map(|(name, peer)| {
        let Some(tunnel) = &peer.tunnel else {
            let state = if peer.is_plain() {
                "not encrypted"
            } else {
                "no path"
            };
            return [name.as_str(), state, "-", "-", "-"].map(str::to_owned);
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

/// Renders `heddle nodes`: a row for this node and each peer, then when each down node went down.
pub fn nodes_text(status: &Status, columns: usize) -> String {
    let header = ["NODE", "STATE", "ENDPOINT", "SUBNETS"].map(str::to_owned);
    let own = [
        status.node.clone(),
        "this node".to_owned(),
        or_dash(status.endpoints.first()),
        list_or_none(&status.pod_cidrs),
    ];
    let peers = status.peers.iter().map(|(name, peer)| {
        [
            name.clone(),
            peer.state.to_string(),
            endpoint(peer),
            list_or_none(&peer.pod_cidrs),
        ]
    });
    let rows = [header, own].into_iter().chain(peers).collect_vec();
    let mut text = table(columns, &rows);
    for (name, peer) in &status.peers {
        if let Some(since) = peer.down_since {
            text += &format!("{name}: down since {since}\n");
        }
    }
    text
}

/// The cells of a peer, in the order of the header in [`peers_text`].
fn row(name: &str, peer: &Peer) -> [String; 8] {
    // The last measurement would make a node that is down look alive.
    let rtt_us = if peer.state == PeerState::Down {
        None
    } else {
        peer.rtt_us
    };
    [
        name.to_owned(),
        endpoint(peer),
        peer.state.to_string(),
        peer.path.to_string(),
        or_dash(peer.mtu),
        or_dash(rtt_us.map(round_trip)),
        or_dash(peer.loss_percent.map(|loss| format!("{loss} %"))),
        list_or_none(&peer.pod_cidrs),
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

pub fn list_or_none(values: &[impl Display]) -> String {
    if values.is_empty() {
        "none".into()
    } else {
        values.iter().join(", ")
    }
}
