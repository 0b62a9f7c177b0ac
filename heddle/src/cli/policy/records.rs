//! What `preview` and `suggest` ask the daemon for.

use std::sync::Arc;

use cli_common::output::{Failure, Result};
use cli_common::period::Period;
use flows::{ClusterFacts, Filter, Listing, Objects, Pod};
use local_node::client;
use node_api::config::Config;
use serde::de::DeserializeOwned;

pub async fn objects(config: &Config) -> Result<Objects> {
    get(config, "/policy/objects").await
}

pub async fn surroundings(config: &Config) -> Result<ClusterFacts> {
    get(config, "/policy/surroundings").await
}

/// Fetches the current pods, and all nodes' flows and open connections. Each node's coverage is
/// clipped to `period`.
pub async fn traffic(config: &Config, period: Period) -> Result<(Vec<Arc<Pod>>, Listing)> {
    let filter = Filter {
        open: true,
        ..period.filter()
    };
    let path = format!("/cluster/flows?{}", filter.to_query());
    let (pods, mut listing): (_, Listing) =
        tokio::try_join!(get(config, "/policy/pods"), get(config, &path))?;
    for node in &mut listing.nodes {
        node.limit(filter.since, filter.until);
    }
    Ok((pods, listing))
}

async fn get<T: DeserializeOwned>(config: &Config, path: &str) -> Result<T> {
    let response = client::get_slowly(&config.run_dir, path).await;
    response.map_err(Failure::unavailable)
}
