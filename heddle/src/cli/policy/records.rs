//! What `preview` and `suggest` ask the daemon for.

use std::sync::Arc;

use flows::{Listing, Objects, Pod};
use heddle::client;
use model::config::Config;
use serde::de::DeserializeOwned;

use crate::cli::output::{Failure, Result};
use crate::cli::period::Period;

pub async fn objects(config: &Config) -> Result<Objects> {
    get(config, "/policy/objects").await
}

/// The current pods, and the flows of all nodes. Their coverage is limited to the period.
pub async fn traffic(config: &Config, period: Period) -> Result<(Vec<Arc<Pod>>, Listing)> {
    let filter = period.filter();
    let path = format!("/cluster/flows?{}", filter.to_query());
    let (pods, mut listing): (_, Listing) =
        tokio::try_join!(get(config, "/policy/pods"), get(config, &path))?;
    for node in &mut listing.nodes {
        node.since = node.since.max(filter.since.unwrap_or(node.since));
        node.until = node.until.min(filter.until.unwrap_or(node.until));
        node.gaps
            .retain(|gap| gap.to >= node.since && gap.from <= node.until);
    }
    Ok((pods, listing))
}

async fn get<T: DeserializeOwned>(config: &Config, path: &str) -> Result<T> {
    let response = client::get_slowly(&config.run_dir, path).await;
    response.map_err(Failure::unavailable)
}
