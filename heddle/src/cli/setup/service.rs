//! Installs, starts and stops the daemon.

use std::path::Path;
use std::time::{Duration, Instant};

use clap::Args;
use cli_common::output::{Failure, Result, print, print_error};
use diagnosis::doctor::dns_option_advice;
use ipnetwork::IpNetwork;
use nix::sys::signal::{Signal, kill};
use node_api::config::{Config, ConfigText, Encryption, PublicAddress};
use node_api::status::Status;
use overlay_daemon::commands::{Arrival, begin_installation};
use tokio::time::sleep;

use super::readiness::{self, Role};
use crate::cli::status::is_daemon_running;
use crate::cli::systemd::{self, UNIT_CONFIG, has_unit, systemctl};
use crate::cli::{Settings, firewall, install};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The options that `heddle init` and `heddle join` share.
#[derive(Debug, Args)]
pub struct Start {
    /// Behind NAT: the address or DNS name at which other sites reach this host
    #[arg(long, value_name = "ADDRESS")]
    pub public_address: Option<PublicAddress>,
    /// Install nothing, because the plugins and the unit are in place
    #[arg(long)]
    no_install: bool,
    /// Open nothing in ufw or firewalld
    #[arg(long)]
    no_firewall: bool,
    /// Wait until the node is ready, for at most this number of seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    wait: u32,
}

impl Start {
    /// Opens what the configuration needs in the host's firewall, unless the operator has forbidden
    /// it.
    pub async fn open_firewall(&self, config: &Config) -> Result<()> {
        if self.no_firewall {
            return Ok(());
        }
        firewall::open(config).await
    }

    /// Installs what is missing, writes `new_text` as the configuration, opens the firewall, and
    /// starts the daemon. Returns the status when the node is ready, or `None` if the operator has
    /// to start the daemon.
    pub async fn run(
        &self,
        settings: &Settings,
        new_text: Option<&ConfigText>,
        role: Role,
    ) -> Result<Option<Status>> {
        if !self.no_install {
            install::install_node(settings)?;
        }
        if let Some(text) = new_text {
            text.write()?;
            print(&format!("wrote {}", settings.config.display()))?;
        }
        let config = settings.load()?;
        if new_text.is_some() {
            // The first gossip state records how the node has come to its cluster. If the
            // configuration lists the address of a joined node as an elector, that entry stands for
            // an earlier node at the address.
            let arrival = match role {
                Role::First => Arrival::Configured,
                Role::Joining(_) => Arrival::Joined,
            };
            begin_installation(&config, arrival)?;
        }
        self.open_firewall(&config).await?;
        if has_unit(settings) {
            systemctl(&["daemon-reload"])?;
            systemctl(&["enable", "heddle"])?;
            let verb = if new_text.is_some() {
                "restart"
            } else {
                "start"
            };
            systemctl(&[verb, "heddle"])?;
        } else if new_text.is_some() || !is_daemon_running(&config).await {
            // Without the unit, the operator has to start the daemon, or to restart it for the new
            // configuration.
            readiness::print_blockades(&config, None)?;
            print_dns_option(&config, &[])?;
            print(&format!(
                "next: run `heddle daemon{}` under the service manager of this host",
                config_option(settings)
            ))?;
            print_driver(settings)?;
            if config.encryption == Encryption::Required {
                print(&format!(
                    "at boot, `heddle block-unencrypted{}` must run once before the network comes up",
                    config_option(settings)
                ))?;
            }
            return Ok(None);
        }
        let status = readiness::wait(&config, role, Duration::from_secs(self.wait.into())).await;
        // The node may have got its CIDRs, even if it reaches no peer yet.
        self.open_firewall(&config).await?;
        let status = status?;
        if has_unit(settings) && installer::has_docker() {
            // systemd has started the driver together with the daemon.
            let network = docker_driver::wait_for_network().await;
            if let Err(error) = network {
                print_error(&format!("warning: {error}"));
            }
        }
        readiness::print_result(&status, role)?;
        print_dns_option(&config, &status.pod_cidrs)?;
        print_driver(settings)?;
        Ok(Some(status))
    }
}

/// Warns if Docker's containers resolve the names of the cluster only with an option.
fn print_dns_option(config: &Config, pod_cidrs: &[IpNetwork]) -> Result<()> {
    if config.names
        && installer::has_docker()
        && let Some(advice) = dns_option_advice(pod_cidrs)
    {
        print(&format!("warning: {advice}"))?;
    }
    Ok(())
}

/// Names the driver if the host has Docker, and no unit starts the driver.
fn print_driver(settings: &Settings) -> Result<()> {
    if installer::has_docker() && !has_unit(settings) {
        print(&format!(
            "for Docker, `heddle docker{}` must run too, and start before dockerd at boot",
            config_option(settings)
        ))?;
    }
    Ok(())
}

/// The option with which another command reads the same configuration, after a space.
fn config_option(settings: &Settings) -> String {
    if settings.config == Path::new(UNIT_CONFIG) {
        String::new()
    } else {
        format!(" --config {}", settings.config.display())
    }
}

/// Stops the daemon for good, also one that systemd has not started, and Docker's driver.
pub async fn stop(settings: &Settings, config: &Config) -> Result<()> {
    systemd::stop_docker_driver(settings);
    if has_unit(settings) {
        systemctl(&["disable", "--now", "heddle"])?;
    }
    terminate(config).await
}

/// Stops the daemon until its next start.
pub async fn stop_daemon(settings: &Settings, config: &Config) -> Result<()> {
    if has_unit(settings) && is_daemon_running(config).await {
        systemctl(&["stop", "heddle"])?;
    }
    terminate(config).await
}

/// Sends SIGTERM to the daemon that listens on the socket, if there is one, and waits until it has
/// ended.
async fn terminate(config: &Config) -> Result<()> {
    if let Some(process) = diagnosis::client::daemon_process(&config.run_dir).await {
        kill(process, Signal::SIGTERM)?;
    }
    let deadline = Instant::now() + STOP_TIMEOUT;
    while is_daemon_running(config).await {
        if Instant::now() >= deadline {
            return Err(Failure::new(
                "the daemon still runs: stop it, then repeat the command, `heddle leave` with --force",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
