//! The steps that `heddle init` and `heddle join` share once they have a configuration: install,
//! write the file, open the firewall, and start the daemon.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use cli_common::output::{Failure, Result, print, print_error};
use installer::platform::{DOCKER_SNAP, DOCKER_SNAP_REMEDY, MislabelledBinary, uses_docker_snap};
use ipnetwork::IpNetwork;
use local_node::api::is_daemon_running;
use local_node::kernel::dns_option_advice;
use node_api::config::{Config, ConfigText, PublicAddress};
use node_api::status::Status;
use node_api::tunnels::EncryptionMode;
use overlay_daemon::commands::{Arrival, begin_installation, write_tunnel_marker};

use crate::install::{self, Documents};
use crate::readiness::{self, Role};
use crate::settings::{Settings, UNIT_CONFIG};
use crate::summary::Summary;
use crate::systemd::{has_unit, systemctl};
use crate::verbosity::Verbosity;
use crate::{firewall, old_release};

/// The options that `heddle init` and `heddle join` share.
#[derive(Debug, Args)]
pub struct SetupOptions {
    /// For a host behind NAT: the IP address or DNS name at which other sites can reach it
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) public_address: Option<PublicAddress>,
    /// Do not encrypt traffic between nodes in this network; can be repeated, and replaces the
    /// default [default: the cluster's list, or else the private ranges and a VPN's]
    #[arg(long = "trusted-network", value_name = "CIDR", value_delimiter = ',')]
    pub(crate) trusted_networks: Vec<IpNetwork>,
    /// Skip the installation; use this if the plugins and the systemd unit are already in place
    #[arg(long)]
    no_install: bool,
    /// Do not open ports in ufw or firewalld
    #[arg(long)]
    no_firewall: bool,
    /// Wait up to this many seconds for the node to become ready
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    wait: u32,
    #[command(flatten)]
    pub(crate) verbosity: Verbosity,
}

/// A configuration that is not written yet.
pub struct NewConfig {
    pub text: ConfigText,
    /// Whether the node needs WireGuard from the start.
    pub has_tunnels: bool,
}

pub struct Launcher<'a> {
    pub options: &'a SetupOptions,
    pub settings: &'a Settings,
    documents: Documents,
    /// The firewall is opened in several steps. This flag makes sure that we report it only once.
    has_reported_firewall: Cell<bool>,
}

impl<'a> Launcher<'a> {
    /// Fails if Heddle must not be installed on this host. Call this before making any change, so
    /// that a refusal leaves the host untouched.
    pub async fn new(
        options: &'a SetupOptions,
        settings: &'a Settings,
        documents: Documents,
    ) -> Result<Self> {
        if !options.no_install {
            old_release::check_before_install(settings).await?;
        }
        Ok(Self {
            options,
            settings,
            documents,
            has_reported_firewall: Cell::new(false),
        })
    }

    /// Adds the firewall rules that the configuration needs, unless `--no-firewall` is given.
    pub async fn open_firewall(&self, config: &Config, mode: EncryptionMode) -> Result<()> {
        if self.options.no_firewall {
            return Ok(());
        }
        if self.options.verbosity.verbose {
            return firewall::open(config, mode).await;
        }
        let summarise = |firewall: &str, _rule: &str| {
            let was_reported = self.has_reported_firewall.replace(true);
            if was_reported {
                return Ok(());
            }
            print(&format!(
                "opened in {firewall}: Heddle's ports, and forwarding for containers"
            ))
        };
        firewall::open_and_report(config, mode, &summarise).await
    }

    /// Like [`Self::launch`], but also prints the summary.
    pub async fn run(&self, new: Option<&NewConfig>, role: Role) -> Result<Option<Status>> {
        let (status, summary) = self.launch(new, role).await?;
        summary.print()?;
        Ok(status)
    }

    /// Installs what is missing, writes `new` as the configuration, opens the firewall, and
    /// starts the daemon. Returns the ready node's status (`None` if the operator has to start the
    /// daemon) and the summary for the operator.
    pub async fn launch(
        &self,
        new: Option<&NewConfig>,
        role: Role,
    ) -> Result<(Option<Status>, Summary)> {
        let settings = self.settings;
        if !self.options.no_install {
            install::install_node(settings, self.documents, self.options.verbosity)?;
        }
        if let Some(new) = new {
            new.text.write()?;
            print(&format!("wrote {}", settings.config.display()))?;
            // Write the tunnel marker, so that WireGuard's port is opened below, and the daemon
            // starts with tunnels instead of reloading to add them.
            if new.has_tunnels {
                write_tunnel_marker(&settings.load()?, true).map_err(Failure::new)?;
            }
        }
        let config = settings.load()?;
        if new.is_some() {
            // Record in the initial gossip state how the node entered its cluster. A node that
            // joins with a token is not an elector, even if `electors` lists its address: that
            // entry refers to an earlier node with the same address.
            let arrival = match role {
                Role::First => Arrival::Configured,
                Role::Joining(_) => Arrival::Joined,
            };
            begin_installation(&config, arrival)?;
        }
        self.open_firewall(&config, EncryptionMode::stored(&config))
            .await?;
        if has_unit(settings) {
            systemctl(&["daemon-reload"])?;
            systemctl(&["enable", "heddle"])?;
            let verb = if new.is_some() { "restart" } else { "start" };
            systemctl(&[verb, "heddle"]).map_err(explain_failed_start)?;
        } else if new.is_some() || !is_daemon_running(&config).await {
            // Without the unit, the operator has to start the daemon, or to restart it for the new
            // configuration.
            let blockades = readiness::find_blockades(&config, None);
            let mut summary = readiness::warn_of(&config, &blockades);
            summary.warnings.extend(warnings(&config, &[]));
            summary.next_steps = manual_start(settings, &config);
            return Ok((None, summary));
        }
        let timeout = Duration::from_secs(self.options.wait.into());
        let outcome = readiness::wait(&config, role, timeout).await;
        // Update the firewall before checking the outcome: the node may have received its CIDRs or
        // started tunnels, even if it reaches no peer yet.
        let config = settings.load()?;
        self.open_firewall(&config, EncryptionMode::stored(&config))
            .await?;
        let (status, mut summary) = outcome?;
        if has_unit(settings) && installer::has_docker() {
            // systemd has started the driver together with the daemon.
            let network = docker_driver::wait_for_network().await;
            if let Err(error) = network {
                print_error(&format!("warning: {error}"));
            }
        }
        summary
            .warnings
            .extend(warnings(&config, &status.pod_cidrs));
        summary.next_steps.extend(manual_driver_start(settings));
        Ok((Some(status), summary))
    }
}

/// If the binary has the wrong SELinux label, adds that as the likely cause of the failure. The
/// journal only says "Permission denied".
fn explain_failed_start(failure: Failure) -> Failure {
    let Some(binary) = MislabelledBinary::find() else {
        return failure;
    };
    Failure::new(format!(
        "{failure}; the likely cause is {}: {}: run `{}`",
        binary.path,
        binary.cause(),
        binary.remedy()
    ))
}

/// Returns a warning if Docker is installed as a snap, and another if Docker's containers need an
/// extra option to resolve the cluster's names.
fn warnings(config: &Config, pod_cidrs: &[IpNetwork]) -> Vec<String> {
    let mut warnings = Vec::new();
    if uses_docker_snap() {
        warnings.push(format!("warning: {DOCKER_SNAP}\n  {DOCKER_SNAP_REMEDY}"));
    }
    if config.names
        && installer::has_docker()
        && let Some(advice) = dns_option_advice(pod_cidrs)
    {
        warnings.push(format!("warning: {advice}"));
    }
    warnings
}

/// What the operator has to start on a host without the units.
fn manual_start(settings: &Settings, config: &Config) -> Vec<String> {
    let option = config_option(settings);
    let mut steps = vec![format!(
        "next: run `heddle daemon{option}` under this host's service manager"
    )];
    steps.extend(manual_driver_start(settings));
    if EncryptionMode::stored(config).has_tunnels() {
        steps.push(format!(
            "at boot, run `heddle block-unencrypted{option}` once before the network comes up"
        ));
    }
    steps
}

/// The step for starting the Docker driver, if the host has Docker and no unit starts it.
fn manual_driver_start(settings: &Settings) -> Option<String> {
    if !installer::has_docker() || has_unit(settings) {
        return None;
    }
    Some(format!(
        "for Docker, also run `heddle docker{}`, and start it before dockerd at boot",
        config_option(settings)
    ))
}

/// The `--config` option for a suggested command, with a leading space. Empty if the configuration
/// file has the default path.
fn config_option(settings: &Settings) -> String {
    if settings.config == Path::new(UNIT_CONFIG) {
        String::new()
    } else {
        format!(" --config {}", settings.config.display())
    }
}
