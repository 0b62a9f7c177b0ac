//! Responds to the path queries of `heddle trace` on other nodes.

mod lookup;

use std::convert::Infallible;
use std::sync::Arc;

use node_api::channel::Kind;
use node_api::channel::path_query::PathQuery;
use node_api::config::Config;
use tokio::sync::Semaphore;
use tokio::task;

use crate::core::State;
use crate::overlay::Report;
use crate::peers::Channel;

/// Each lookup occupies a thread for about a millisecond. Queries above this limit are dropped, and the client repeats them.
const MAX_CONCURRENT_LOOKUPS: usize = 4;

pub(super) async fn run(config: Config, state: State) -> Infallible {
    let (channel, report) = (state.shared::<Channel>(), state.watch::<Report>());
    let mut queries = channel.register(&[Kind::PathQuery], MAX_CONCURRENT_LOOKUPS);
    let lookups = Arc::new(Semaphore::new(MAX_CONCURRENT_LOOKUPS));
    while let Some(datagram) = queries.recv().await {
        let Some((id, query)) = PathQuery::decode(&datagram.bytes) else {
            continue;
        };
        let Ok(permit) = Arc::clone(&lookups).try_acquire_owned() else {
            continue;
        };
        let (channel, config, report) = (channel.clone(), config.clone(), report.borrow().clone());
        tokio::spawn(async move {
            let lookup = task::spawn_blocking(move || lookup::lookup(&config, &report, &query));
            if let Ok(Some(reply)) = lookup.await {
                channel.send(None, datagram.from, &reply.encode(id)).await;
            }
            drop(permit);
        });
    }
    std::future::pending().await
}
