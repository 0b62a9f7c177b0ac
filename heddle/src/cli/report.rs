//! `heddle report` and `heddle cluster report`: request what the daemons know, and write the archive.

use std::io;
use std::path::Path;
use std::process::ExitCode;

use cli_common::output::{Result, print};
use diagnosis::report::{Responses, report};
use diagnosis::{client, cluster, services};
use node_api::config::Config;

/// `has_all_nodes` adds the state of the other nodes.
pub async fn run(config: &Config, directory: &Path, has_all_nodes: bool) -> Result {
    let path = report(config, responses(config, has_all_nodes).await, directory)?;
    print(&path.display().to_string())?;
    Ok(ExitCode::SUCCESS)
}

/// For `kubectl heddle report`.
pub async fn stream(config: &Config) -> Result {
    diagnosis::report::stream(config, responses(config, true).await)?;
    Ok(ExitCode::SUCCESS)
}

async fn responses(config: &Config, has_all_nodes: bool) -> Responses {
    let status = client::get(&config.run_dir, "/status").await;
    let events = client::get(&config.run_dir, "/events").await;
    let nodes = match &status {
        _ if !has_all_nodes => None,
        Ok(status) => Some(cluster::nodes(status, config.probe_port).await),
        Err(error) => Some(Err(io::Error::other(error.to_string()))),
    };
    Responses {
        status,
        events,
        services: services::list(config, None).await,
        nodes,
    }
}
