//! Answers two kinds of queries from other nodes: for a [`Summary`] of this node's status, and
//! whether this node has learned the sender's WireGuard key.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use node_api::channel::summary::{self, Summary};
use node_api::channel::{Kind, key_query};

use crate::core::State;
use crate::membership::Membership;
use crate::peers::Channel;

/// How long a summary is cached, to keep bursts of queries cheap.
const MAX_AGE: Duration = Duration::from_secs(1);
/// Queries beyond this limit are dropped, and the client retries them.
const MAX_QUEUED_QUERIES: usize = 16;

/// Answers the queries of `heddle cluster` on other nodes.
pub(super) async fn run(state: State) -> Infallible {
    let channel = state.shared::<Channel>();
    let mut queries = channel.register(&[Kind::SummaryQuery], MAX_QUEUED_QUERIES);
    let mut latest: Option<(Instant, Vec<u8>)> = None;
    while let Some(query) = queries.recv().await {
        // A malformed query has no id to reply to.
        let Some(id) = summary::query_id(&query.bytes) else {
            continue;
        };
        if let Some(key) = key_query::queried_key(&query.bytes) {
            let reply = key_query::reply(id, is_known(&state, &key));
            channel.send(None, query.from, &reply).await;
            continue;
        }
        if latest
            .as_ref()
            .is_some_and(|(time, _)| time.elapsed() >= MAX_AGE)
        {
            latest = None;
        }
        let (_, encoded) =
            latest.get_or_insert_with(|| (Instant::now(), Summary::of(&state.status()).encode()));
        // Let the kernel choose the source address.
        channel
            .send(None, query.from, &summary::reply(id, encoded))
            .await;
    }
    std::future::pending().await
}

/// Whether a peer has published this WireGuard key, as its current or its next one.
fn is_known(state: &State, key: &[u8; 32]) -> bool {
    let membership = state.watch::<Membership>();
    let membership = membership.borrow();
    let mut published = membership.nodes.iter().filter_map(|node| node.tunnel_keys);
    published.any(|published| published.keys.contains(key))
}
