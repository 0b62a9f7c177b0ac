//! `heddle report` and `heddle cluster report`: request what the daemons know, and write the
//! archive.

use std::io;
use std::path::Path;
use std::process::ExitCode;

use cli_common::output::{Result, print};
use diagnosis::report::{Responses, report};
use diagnosis::{cluster, services};
use local_node::client;
use node_api::config::Config;

/// The nodes whose state is in the archive.
#[derive(Clone, Copy, Debug)]
pub enum ReportScope {
    ThisNode,
    AllNodes,
}

/// Writes the archive to a directory, and prints its path.
pub async fn run(config: &Config, directory: &Path, scope: ReportScope) -> Result {
    let responses = request_responses(config, scope).await;
    let path = report(config, responses, directory)?;
    print(&path.display().to_string())?;
    Ok(ExitCode::SUCCESS)
}

/// Writes the archive of all nodes to the standard output, for `kubectl heddle report`.
pub async fn stream(config: &Config) -> Result {
    let responses = request_responses(config, ReportScope::AllNodes).await;
    diagnosis::report::stream(config, responses)?;
    Ok(ExitCode::SUCCESS)
}

/// Asks the daemons for the archive's content. Failed requests are passed on with their errors.
async fn request_responses(config: &Config, scope: ReportScope) -> Responses {
    let status = client::get(&config.run_dir, "/status").await;
    let events = client::get(&config.run_dir, "/events").await;
    let nodes = match (scope, &status) {
        (ReportScope::ThisNode, _) => None,
        (ReportScope::AllNodes, Ok(status)) => {
            Some(cluster::nodes(status, config.probe_port).await)
        }
        (ReportScope::AllNodes, Err(error)) => Some(Err(io::Error::other(error.to_string()))),
    };
    Responses {
        status,
        events,
        services: services::list(config, None).await,
        nodes,
    }
}
