//! `heddle upgrade`: replaces the installed `heddle` with the running binary, replaces the plugins,
//! and restarts the services.
//!
//! `survey` gathers facts about the host, `plan` decides what to do, and this file carries out the
//! plan. Every run starts from the host's actual state, so the command can be killed and run again.
//! The one exception is the *baseline*: whether the node was ready before the upgrade, and which
//! peers it reached. The baseline cannot be observed after the restart, so `baseline` saves it
//! before the binaries are replaced.
//!
//! `tunnels` checks that the node can start WireGuard if it will need it. The operator can avoid
//! that need with `--trusted-network`, and `networks` saves that list. `outsiders` finds clients
//! outside the cluster that the new daemon would refuse. `restart` starts the new daemon. If the
//! new daemon doesn't work, `restart` rolls back to the binaries that `previous` has saved.

mod baseline;
mod networks;
pub mod outsiders;
mod plan;
pub mod previous;
pub mod restart;
mod survey;
pub mod tunnels;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use cli_common::output::{Failure, Result, counted, print, print_error, readiness};
use diagnosis::api;
use ipnetwork::IpNetwork;
use node_api::config::{Config, Encryption};
use node_api::status::Status;

use self::baseline::Baseline;
use self::networks::NewNetworks;
use self::plan::{DaemonStep, Installation, Plan, plan};
use self::previous::Previous;
use self::restart::Restart;
use self::survey::survey;
use crate::install::{self, Documents};
use crate::process::runs_this_binary;
use crate::settings::Settings;
use crate::systemd::{self, Unit, systemctl};
use crate::verbosity::Verbosity;
use crate::{VERSION, config, firewall, location, process};

/// The maximum number of unencrypted peers to list in the final message.
const LISTED_PEERS: usize = 5;

#[derive(Debug, Args)]
#[command(after_help = "\
Run the new binary, with the new heddle-cni in the same directory. It checks the configuration, \
installs both binaries, restarts the daemon and the Docker driver, and succeeds once this node \
reaches every peer that it reached before. Containers stay connected. If the new daemon does not \
start, exits within 5 s or does not become ready, the command puts the previous binaries back, and fails. If \
this binary is already running, nothing changes. A stopped daemon stays stopped. After a failure or \
an interruption, run the command again. For plugins in a directory of your own, also run `heddle install --bin-dir DIR`.

If the node or a peer is outside the trusted networks, the command first checks that the node can \
run WireGuard, and opens its port in ufw or firewalld. Each pair stays unencrypted until both of \
its nodes are upgraded. The command changes nothing while machines outside the cluster use \
unpublished container ports, unless \"direct_access\" says who may.")]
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
    /// node's list. Use the same list on all nodes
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
        let is_running = facts.daemon.is_some_and(|daemon| daemon.is_this_binary);
        let has_other_networks =
            self.trusted_networks.is_some() && self.trusted_networks != config.trusted_networks;
        let is_reconfigured = is_running && has_other_networks;
        let networks = match self.trusted_networks.as_deref().map(NewNetworks::new) {
            Some(networks) if is_reconfigured => {
                networks.apply(settings, self.no_firewall).await?;
                None
            }
            _ if is_running => None,
            Some(networks) => Some(networks),
            None => NewNetworks::of_environment(&config).await,
        };
        match plan {
            Plan::Unchanged => {
                restart_outdated_driver()?;
                if !is_reconfigured {
                    print(&format!(
                        "unchanged: this build of Heddle {VERSION} is already running"
                    ))?;
                }
            }
            Plan::Install(installation) => {
                if installation.checks_configuration {
                    self.prepare(settings, networks.as_ref()).await?;
                }
                self.install(installation, settings, &config, networks, documents)
                    .await?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Prepares a node for the upgrade. Validates the configuration, and checks that no client
    /// outside the cluster would be locked out. If the node will need WireGuard, checks that
    /// WireGuard can start, and opens its port. Does nothing if the host isn't in a cluster.
    async fn prepare(&self, settings: &Settings, networks: Option<&NewNetworks>) -> Result<()> {
        if !settings.read_text()?.names_cluster() {
            return Ok(());
        }
        let mut config = settings.load()?;
        for warning in config::validate(&config, &settings.config).await? {
            print_error(&format!("warning: {warning}"));
        }
        let status = api::status(&config).await.ok();
        if let Some(clients) = status.as_ref().and_then(|it| outsiders::find(&config, it)) {
            return Err(Failure::new(format!("cannot upgrade: {clients}")));
        }
        let mut needs_rules = false;
        // A daemon that reports `trust` in its status already supports `trusted_networks`. Unless
        // that list is changing, the new daemon will encrypt the same traffic as the old one.
        let has_same_trust =
            networks.is_none() && status.as_ref().is_some_and(|status| status.trust.is_some());
        if !has_same_trust && config.encryption != Encryption::Required {
            if let Some(networks) = networks {
                config = networks.configuration(settings)?;
            }
            // `has_automatic_tunnels` normally comes from the tunnel marker. The new daemon hasn't
            // written the marker yet, so set the flag here.
            config.has_automatic_tunnels |= tunnels::check(&config, status.as_ref())?;
            needs_rules = config.has_tunnels() || config.public_address.is_some();
        }
        // If the firewall has none of our rules, the administrator manages it, so leave it alone.
        if needs_rules && !self.no_firewall && firewall::has_rules()? {
            match status.filter(|_| outsiders::is_closing(&config)) {
                // Only open ports here. `restrict_firewall` updates the other rules after the
                // upgrade.
                Some(status) => firewall::open_before_upgrade(&config, &status)?,
                None => firewall::open(&config).await?,
            }
        }
        Ok(())
    }

    /// Updates our firewall rules for the new daemon, which by default refuses connections to
    /// containers from outside the cluster. The previous release needs the old rules, so call this
    /// only when a rollback is ruled out.
    fn restrict_firewall(&self, settings: &Settings, status: &Status) -> Result<()> {
        if self.no_firewall || !settings.read_text()?.names_cluster() {
            return Ok(());
        }
        let mut config = settings.load()?;
        if !outsiders::is_closing(&config) || !firewall::has_rules()? {
            return Ok(());
        }
        // The node may need tunnels that the daemon hasn't started yet. Keep their port open.
        config.has_automatic_tunnels |= matches!(tunnels::check(&config, Some(status)), Ok(true));
        firewall::update_after_upgrade(&config, status)
    }

    async fn install(
        &self,
        plan: Installation,
        settings: &Settings,
        config: &Config,
        networks: Option<NewNetworks>,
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
        let mut old_text = None;
        if let Some(networks) = networks {
            old_text = Some(settings.read_text()?);
            networks.store(settings)?;
        }
        if installer::has_systemd() {
            systemctl(&["daemon-reload"])?;
        }
        if let DaemonStep::Restart(baseline) | DaemonStep::Revive(baseline) = &plan.daemon {
            let restart = Restart {
                config,
                previous: &previous,
                old_text,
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
            | DaemonStep::Revive(baseline) => {
                self.verify(settings, config, baseline, installed).await
            }
            DaemonStep::AskForRestart(_) => Err(restart_request()),
        }
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.wait.into())
    }

    /// Waits until the new daemon works as well as the old one did, and ends the upgrade.
    async fn verify(
        &self,
        settings: &Settings,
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
        self.restrict_firewall(settings, &status)?;
        Baseline::remove(config)?;
        print_node(&status)
    }
}

/// Returns the reasons why `heddle upgrade` would refuse to upgrade this node.
/// `heddle config check` prints them, because upgrading the Debian or RPM package bypasses
/// `heddle upgrade` and its checks.
pub async fn upgrade_warnings(config: &Config) -> Vec<String> {
    let Ok(status) = api::status(config).await else {
        return Vec::new();
    };
    // A daemon that reports `trust` in its status is recent enough to have this binary's defaults
    // for encryption and `direct_access`, so there is nothing to warn about.
    if status.trust.is_some() {
        return Vec::new();
    }
    let clients = outsiders::find(config, &status);
    let mut warnings = Vec::from_iter(clients.map(|clients| clients.to_string()));
    if config.encryption != Encryption::Required
        && let Err(failure) = tunnels::check(config, Some(&status))
    {
        warnings.push(failure.to_string());
    }
    warnings
}

fn print_node(status: &Status) -> Result<()> {
    let (node, state) = (&status.node, readiness(status.ready));
    print(&format!("{node} runs Heddle {VERSION} and is {state}"))?;
    if !status.peers.is_empty() {
        let reached = status.established_peers().count();
        let peers = counted(status.peers.len(), "peer");
        print(&format!("connected to {reached} of {peers}"))?;
    }
    let pending = status.pending_encryption().map(|(name, _)| name);
    let names = base::short_list(pending, LISTED_PEERS);
    if !names.is_empty() {
        print(&format!(
            "not encrypted yet: the traffic to {names}\n\
             each pair switches to WireGuard once both nodes are upgraded; `heddle doctor` fails until then"
        ))?;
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
