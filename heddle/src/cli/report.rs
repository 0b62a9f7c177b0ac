//! `heddle report` and `heddle cluster report`: request what the daemons know, and write the archive.

use std::io;
use std::path::Path;
use std::process::ExitCode;

use heddle::report::{Responses, report};
use heddle::{client, cluster, services};
use model::config::Config;

use super::output::{Result, print};

/// `has_all_nodes` adds the state of the other nodes.
pub async fn run(config: &Config, directory: &Path, has_all_nodes: bool) -> Result {
    let status = client::get(&config.run_dir, "/status").await;
    let events = client::get(&config.run_dir, "/events").await;
    let nodes = match &status {
        _ if !has_all_nodes => None,
        Ok(status) => Some(cluster::nodes(status, config.probe_port).await),
        Err(error) => Some(Err(io::Error::other(error.to_string()))),
    };
    let responses = Responses {
        status,
        events,
        services: services::list(config, None).await,
        nodes,
    };
    let path = report(config, responses, directory)?;
    print(&path.display().to_string())?;
    Ok(ExitCode::SUCCESS)
}
