//! What `preview` and `suggest` ask the daemon for.

use std::sync::Arc;

use flows::{Listing, Objects, Pod};
use heddle::client;
use overlay_daemon::config::Config;
use serde::de::DeserializeOwned;

use crate::cli::output::{Failure, Result};

pub async fn objects(config: &Config) -> Result<Objects> {
    get(config, "/policy/objects").await
}

/// The current pods, and the flows of all nodes.
pub async fn traffic(config: &Config) -> Result<(Vec<Arc<Pod>>, Listing)> {
    tokio::try_join!(get(config, "/policy/pods"), get(config, "/cluster/flows"))
}

async fn get<T: DeserializeOwned>(config: &Config, path: &str) -> Result<T> {
    let response = client::get_slowly(&config.run_dir, path).await;
    response.map_err(Failure::unavailable)
}
