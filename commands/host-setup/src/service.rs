//! Stops the daemon, whether or not systemd runs it.

use std::time::{Duration, Instant};

use cli_common::output::{Failure, Result};
use local_node::api::is_daemon_running;
use nix::sys::signal::{Signal, kill};
use node_api::config::Config;
use tokio::time::sleep;

use crate::settings::Settings;
use crate::systemd::{self, has_unit, systemctl};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Stops the Docker driver and the daemon, even if systemd didn't start the daemon, and disables
/// heddle.service.
pub async fn stop(settings: &Settings, config: &Config) -> Result<()> {
    systemd::stop_docker_driver(settings);
    if has_unit(settings) {
        systemctl(&["disable", "--now", "heddle"])?;
    }
    terminate(config).await
}

/// Stops the daemon, but leaves heddle.service enabled.
pub async fn stop_daemon(settings: &Settings, config: &Config) -> Result<()> {
    if has_unit(settings) && is_daemon_running(config).await {
        systemctl(&["stop", "heddle"])?;
    }
    terminate(config).await
}

/// Sends SIGTERM to the daemon listening on the socket, if any, and waits for it to exit.
pub async fn terminate(config: &Config) -> Result<()> {
    if let Some(process) = local_node::client::daemon_process(&config.run_dir).await {
        kill(process, Signal::SIGTERM)?;
    }
    let deadline = Instant::now() + STOP_TIMEOUT;
    while is_daemon_running(config).await {
        if Instant::now() >= deadline {
            return Err(Failure::new(
                "the daemon is still running: stop it, then run the command again (for `heddle leave` or `uninstall`, add --force)",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
