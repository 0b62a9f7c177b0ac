//! Responds to other nodes with a [`Summary`] of the status.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;

use crate::core::State;
use crate::diagnostics::path_query::is_node_address;
use crate::diagnostics::summary::{Losses, Summary, SummaryQuery};
use crate::overlay::Report;
use crate::status::{PeerState, Received, Status};

/// A summary is used again for this time, so that many queries cost little.
const MAX_AGE: Duration = Duration::from_secs(1);

/// Responds to the queries of known nodes.
pub(super) async fn run(state: State, mut queries: mpsc::Receiver<SummaryQuery>) -> Infallible {
    let report = state.watch::<Report>();
    let mut latest: Option<(Instant, Vec<u8>)> = None;
    while let Some(query) = queries.recv().await {
        if !is_node_address(&report.borrow(), query.from.ip()) {
            continue;
        }
        let current = latest.take().filter(|(time, _)| time.elapsed() < MAX_AGE);
        let current =
            current.unwrap_or_else(|| (Instant::now(), summary(&state.status()).encode()));
        query.reply(&current.1).await;
        latest = Some(current);
    }
    std::future::pending().await
}

/// The most important values of a status.
pub fn summary(status: &Status) -> Summary {
    let peers = status.peers.iter();
    let others = peers.filter(|(_, peer)| peer.state != PeerState::Established);
    let unreachable: Vec<String> = others.map(|(name, _)| name.clone()).collect();
    Summary {
        version: status.version.clone(),
        ready: status.ready,
        peers: status.peers.len(),
        established: status.peers.len() - unreachable.len(),
        unreachable,
        problem: status.problems.first().cloned(),
        losses: Some(losses(status)),
    }
}

fn losses(status: &Status) -> Losses {
    let mut losses = Losses::default();
    for (name, peer) in &status.peers {
        let families = [
            (peer.received_ipv4, &mut losses.ipv4),
            (peer.received_ipv6, &mut losses.ipv6),
        ];
        for (received, lost) in families {
            match received {
                Some(Received::None) => lost.all.push(name.clone()),
                Some(Received::Small) => lost.large.push(name.clone()),
                Some(Received::Untested) => losses.untested += 1,
                Some(Received::All) | None => {}
            }
        }
    }
    losses
}
