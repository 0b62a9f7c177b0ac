//! Answers the path queries that `heddle trace` sends from other nodes.
//!
//! A *path query* names the source and the destination of a packet, and asks what this node would
//! do with it.

mod lookup;

use std::convert::Infallible;
use std::sync::Arc;

use node_api::channel::Kind;
use node_api::channel::path_query::PathQuery;
use node_api::config::Config;
use tokio::sync::Semaphore;
use tokio::task;
use tracing::debug;

use crate::core::State;
use crate::overlay::OverlayReport;
use crate::peers::Channel;

/// Each lookup occupies a thread for about a millisecond. Queries beyond this limit are dropped,
/// and the client retries them.
const MAX_CONCURRENT_LOOKUPS: usize = 4;

/// Answers each query in a task of its own.
pub(super) async fn run(config: Config, state: State) -> Infallible {
    let channel = state.shared::<Channel>();
    let report = state.watch::<OverlayReport>();
    let mut queries = channel.register(&[Kind::PathQuery], MAX_CONCURRENT_LOOKUPS);
    let lookups = Arc::new(Semaphore::new(MAX_CONCURRENT_LOOKUPS));
    while let Some(datagram) = queries.recv().await {
        // A malformed query has no id to reply to.
        let Some((id, query)) = PathQuery::decode(&datagram.bytes) else {
            continue;
        };
        let Ok(permit) = Arc::clone(&lookups).try_acquire_owned() else {
            // Too many lookups are running. The client will retry.
            continue;
        };
        let channel = channel.clone();
        let config = config.clone();
        let report = report.borrow().clone();
        tokio::spawn(async move {
            let lookup = task::spawn_blocking(move || lookup::lookup(&config, &report, &query));
            match lookup.await {
                // Let the kernel choose the source address.
                Ok(Ok(reply)) => channel.send(None, datagram.from, &reply.encode(id)).await,
                Ok(Err(problem)) => debug!(%problem, "cannot answer a path query"),
                Err(error) => debug!(%error, "the lookup for a path query was interrupted"),
            }
            drop(permit);
        });
    }
    std::future::pending().await
}
