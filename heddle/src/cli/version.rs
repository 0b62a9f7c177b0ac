//! `heddle version`: the versions of this program and of the running daemon.

use std::process::ExitCode;

use cli_common::output::{Format, Result};
use local_node::client;
use node_api::config::Config;
use serde::Serialize;

#[derive(Serialize)]
struct Versions {
    heddle: &'static str,
    /// `None` if the daemon does not respond.
    daemon: Option<String>,
}

pub async fn run(config: &Config, format: Format) -> Result {
    let versions = Versions {
        heddle: env!("CARGO_PKG_VERSION"),
        // A missing daemon is a result of this command, not a failure. `heddle status` shows the
        // error.
        daemon: client::daemon_version(&config.run_dir).await.ok(),
    };
    format.print(&versions, |Versions { heddle, daemon }, _columns| {
        let daemon = daemon.as_deref().unwrap_or("does not respond");
        format!("heddle {heddle}\ndaemon {daemon}")
    })?;
    Ok(ExitCode::SUCCESS)
}
