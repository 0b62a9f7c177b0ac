//! `heddle docker`: runs the `docker-driver` crate, or removes its network from Docker.

use std::process::ExitCode;

use clap::Args;
use cli_common::output::{Failure, Result, print};

use super::{Settings, log};

#[derive(Debug, Args)]
pub struct Docker {
    /// Remove the network from Docker instead; stop the driver first
    #[arg(long)]
    remove: bool,
}

impl Docker {
    pub(super) async fn run(self, settings: &Settings) -> Result {
        // The driver may start before `heddle init` has written the configuration.
        let config = settings.load_optional()?;
        if self.remove {
            host_setup::cleanup::stop_unused_driver(settings, &config).await;
            let was_removed = docker_driver::remove(&config).await?;
            if was_removed {
                print("removed Docker's network \"heddle\"")?;
            } else {
                print("Docker is not running, or has no network \"heddle\"")?;
            }
        } else {
            log::start(config.log_format);
            docker_driver::run(&config)
                .await
                .map_err(Failure::unavailable)?;
        }
        Ok(ExitCode::SUCCESS)
    }
}
