//! `heddle controller`: only the options. The `lb-controller` crate, imported as `controller`, does
//! the work.

use std::net::SocketAddr;
use std::process::ExitCode;

use clap::Args;
use cli_common::output::{Failure, Result};
use node_api::config::Config;

use super::log;

#[derive(Debug, Args)]
pub struct Controller {
    /// Namespace of the Lease that the replicas use for leader election
    #[arg(long, default_value = "heddle")]
    namespace: String,
    /// Serve /healthz and /readyz on this TCP address
    #[arg(long, value_name = "ADDRESS:PORT")]
    http: Option<SocketAddr>,
}

impl Controller {
    pub async fn run(self, config: &Config) -> Result {
        log::start(config.log_format);
        controller::run(config, &self.namespace, self.http)
            .await
            .map_err(Failure::fatal)?;
        Ok(ExitCode::SUCCESS)
    }
}
