//! `heddle upgrade`: replaces the installed `heddle` with the running binary, replaces the plugins,
//! and restarts the services.
//!
//! `survey` gathers facts about the host, `plan` decides what to do, and this file carries out the
//! plan. Every run starts from the host's actual state, so the command can be killed and run again.
//! The one exception is the *baseline*: whether the node was ready before the upgrade, and which
//! peers it reached. The baseline cannot be observed after the restart, so `baseline` saves it
//! before the binaries are replaced.
//!
//! `restart` starts the new daemon. If that daemon doesn't work, `restart` rolls back to the
//! binaries that `previous` has saved.

mod baseline;
mod plan;
pub mod previous;
pub mod restart;
mod survey;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use cli_common::output::{Failure, Result, counted, print, print_error, readiness};
use ipnetwork::IpNetwork;
use local_node::api;
use node_api::config::{Config, SettingKey};
use node_api::status::Status;
use node_api::tunnels::EncryptionMode;

use self::baseline::Baseline;
use self::plan::{DaemonStep, Installation, Plan, plan};
use self::previous::Previous;
use self::restart::Restart;
use self::survey::survey;
use crate::config::ChangeOptions;
use crate::draft::string_array;
use crate::install::{self, Documents};
use crate::process::runs_this_binary;
use crate::settings::Settings;
use crate::systemd::{self, Unit, systemctl};
use crate::tunnels::{self, TRUSTED_NETWORKS};
use crate::verbosity::Verbosity;
use crate::{VERSION, config, firewall, location, process};

#[derive(Debug, Args)]
#[command(after_help = "\
Run the new binary, with the new heddle-cni in the same directory. It checks the configuration, \
installs both binaries, restarts the daemon and the Docker driver, and succeeds once this node \
reaches every peer that it reached before. Containers stay connected. If the new daemon does not \
start, exits within 5 s or does not become ready, the command puts the previous binaries back, and fails. If \
this binary is already running, nothing changes. A stopped daemon stays stopped. After a failure or \
an interruption, run the command again. For plugins in a directory of your own, also run `heddle install --bin-dir DIR`.")]
pub struct Upgrade {
    /// Install this binary even if the host has a newer version
    #[arg(long)]
    force: bool,
    /// Wait up to this many seconds for the node to reach its peers again
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    wait: u32,
    /// Succeed without reaching the peers, for example if they were shut down in the meantime
    #[arg(long)]
    no_peer_check: bool,
    /// Do not encrypt traffic between nodes in this network; can be repeated, and replaces the
    /// node's list, even if the upgrade fails. Use the same list on all nodes
    #[arg(long = "trusted-network", value_name = "CIDR", value_delimiter = ',')]
    trusted_networks: Option<Vec<IpNetwork>>,
    /// Do not open ports in ufw or firewalld
    #[arg(long)]
    no_firewall: bool,
    #[command(flatten)]
    verbosity: Verbosity,
}

impl Upgrade {
    pub async fn run(self, settings: &Settings, documents: Documents) -> Result {
        let config = settings.load_optional()?;
        let facts = survey(&config).await?;
        let plan = plan(&facts, self.force)
            .map_err(|refusal| Failure::new(format!("cannot upgrade: {refusal}")))?;
        let networks = self.trusted_networks.as_ref();
        let new_networks = networks.filter(|_| self.trusted_networks != config.trusted_networks);
        if let Some(networks) = new_networks {
            self.trust(networks, settings).await?;
        }
        match plan {
            Plan::Unchanged => {
                restart_outdated_driver()?;
                if new_networks.is_none() {
                    print(&format!(
                        "unchanged: this build of Heddle {VERSION} is already running"
                    ))?;
                }
            }
            Plan::Install(installation) => {
                if installation.checks_configuration {
                    self.prepare(settings).await?;
                }
                self.install(installation, settings, &config, documents)
                    .await?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Sets `trusted_networks` as `heddle config set` does.
    async fn trust(&self, networks: &[IpNetwork], settings: &Settings) -> Result<()> {
        let value = string_array(networks).to_string();
        let edit = (SettingKey::new(TRUSTED_NETWORKS), Some(value));
        let options = ChangeOptions {
            no_firewall: self.no_firewall,
            ..ChangeOptions::default()
        };
        config::change(vec![edit], options, settings)
            .await
            .map(drop)
    }

    /// Validates the configuration. If the node will need WireGuard, checks that WireGuard can
    /// start, and opens its port. Does nothing if the host isn't in a cluster.
    async fn prepare(&self, settings: &Settings) -> Result<()> {
        if !settings.read_text()?.names_cluster() {
            return Ok(());
        }
        let config = settings.load()?;
        for warning in config::validate(&config, &settings.config).await? {
            print_error(&format!("warning: {warning}"));
        }
        let status = api::status(&config).await.ok();
        // If the old daemon trusts the same networks, the new one will encrypt the same traffic.
        let old_trust = status.as_ref().and_then(|status| status.trust.as_ref());
        if old_trust.is_some_and(|old| old.networks == tunnels::trust(&config).networks) {
            return Ok(());
        }
        let needs_tunnels = tunnels::check_need(&config, status.as_ref(), tunnels::TRUST_BY_OPTION)
            .map_err(|problem| Failure::new(format!("cannot upgrade: {problem}")))?;
        // If the firewall has none of our rules, the administrator manages it, so leave it alone.
        if needs_tunnels && !self.no_firewall && firewall::has_rules()? {
            firewall::open(&config, EncryptionMode::new(&config, true)).await?;
        }
        Ok(())
    }

    async fn install(
        &self,
        plan: Installation,
        settings: &Settings,
        config: &Config,
        documents: Documents,
    ) -> Result<()> {
        let installed = &plan.replaces.path;
        let plugins = plan.replaces.new_plugins;
        let previous = Previous::of(installed);
        if let DaemonStep::Restart(_) = plan.daemon
            && let Some(daemon) = process::host_daemon(config).await?
        {
            let old_plugins = location::installed_plugins().unwrap_or_else(|_| plugins.clone());
            previous.save(&process::binary(daemon), &old_plugins)?;
        }
        if let DaemonStep::Restart(baseline) | DaemonStep::AskForRestart(baseline) = &plan.daemon {
            baseline.save(config)?;
        }
        install::replace_node(settings, installed, plugins, documents, self.verbosity)?;
        if installer::has_systemd() {
            systemctl(&["daemon-reload"])?;
        }
        if let DaemonStep::Restart(baseline) | DaemonStep::Revive(baseline) = &plan.daemon {
            let restart = Restart {
                config,
                previous: &previous,
                was_ready: baseline.ready,
                timeout: self.timeout(),
            };
            restart.run().await?;
        }
        previous.remove();
        match plan.daemon {
            DaemonStep::LeaveStopped => {
                restart_outdated_driver()?;
                Baseline::remove(config)?;
                print("the daemon is not running, and was not started")
            }
            DaemonStep::LeaveRunning => restart_outdated_driver(),
            DaemonStep::Verify(baseline)
            | DaemonStep::Restart(baseline)
            | DaemonStep::Revive(baseline) => self.verify(config, baseline, installed).await,
            DaemonStep::AskForRestart(_) => Err(restart_request()),
        }
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.wait.into())
    }

    /// Waits until the new daemon works as well as the old one did, and ends the upgrade.
    async fn verify(
        &self,
        config: &Config,
        mut baseline: Baseline,
        installed: &Path,
    ) -> Result<()> {
        if self.no_peer_check {
            baseline.peers.clear();
        }
        let outcome = baseline.wait(config, self.timeout()).await;
        // Look up the daemon's PID right away, while the daemon is known to respond. A peer's
        // upgrade can make the daemon reload at any time, which briefly closes its socket.
        let daemon = process::host_daemon(config).await;
        // Restart the Docker driver before checking the outcome: it must run the same binary as the
        // daemon even if the node has lost its peers.
        restart_outdated_driver()?;
        let status = outcome?;
        if !daemon?.is_some_and(runs_this_binary) {
            return Err(Failure::new(format!(
                "the daemon still runs another binary: make its service run {} (see `systemctl cat heddle`), then run this command again",
                installed.display()
            )));
        }
        Baseline::remove(config)?;
        print_node(&status)
    }
}

fn print_node(status: &Status) -> Result<()> {
    let (node, state) = (&status.node, readiness(status.ready));
    print(&format!("{node} runs Heddle {VERSION} and is {state}"))?;
    if !status.peers.is_empty() {
        let reached = status.established_peers().count();
        let peers = counted(status.peers.len(), "peer");
        print(&format!("connected to {reached} of {peers}"))?;
    }
    Ok(())
}

fn restart_request() -> Failure {
    let driver = if installer::has_docker() {
        " and `heddle docker`"
    } else {
        ""
    };
    Failure::unavailable(format!(
        "Heddle {VERSION} is installed, but heddle.service does not run the daemon: restart `heddle daemon`{driver} yourself, then run this command again"
    ))
}

/// Restarts the Docker driver if the driver is running a different binary than this one.
/// heddle.service also restarts the driver, but only when heddle.service itself starts, and it
/// doesn't wait for the driver to come up.
fn restart_outdated_driver() -> Result<()> {
    let driver = Unit::find(systemd::DOCKER_DRIVER)?.process;
    if driver.is_some_and(|driver| !runs_this_binary(driver)) {
        systemctl(&["try-restart", systemd::DOCKER_DRIVER])?;
    }
    Ok(())
}
