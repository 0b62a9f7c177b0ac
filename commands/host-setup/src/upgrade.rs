//! `heddle upgrade`: replaces the installed binaries with this one and its plugins, and restarts
//! the services.
//!
//! Every step compares the host with the wanted state, so the command can be killed and repeated.
//! Only the [`Baseline`] cannot be observed after the restart, and is therefore saved first.

mod baseline;

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

use cli_common::output::{Failure, Result, print, print_error};
use diagnosis::doctor::settled_status;
use nix::unistd::Pid;
use node_api::config::{Config, ConfigText};
use node_api::status::Status;

use self::baseline::Baseline;
pub use self::baseline::reached_peers;
use crate::install::{self, Documents};
use crate::settings::Settings;
use crate::systemd::{self, Unit, systemctl};
use crate::verbosity::Verbosity;
use crate::{config, location, process};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// This binary, even after the installation has replaced its file.
const THIS_BINARY: &str = "/proc/self/exe";

/// The options of `heddle upgrade`, whose help describes them.
#[derive(Debug)]
pub struct Upgrade {
    pub force: bool,
    pub wait: Duration,
    pub no_peer_check: bool,
    pub verbosity: Verbosity,
    pub documents: Documents,
}

/// How a successful upgrade ended.
#[derive(Debug)]
pub enum Outcome {
    /// This binary was already installed and running.
    Unchanged,
    /// The binaries are installed, and the daemon stays stopped.
    NotStarted,
    /// The binaries are installed, and the daemon already ran this one.
    Installed,
    /// The new daemon works as well as the old one did.
    Verified(Box<Status>),
}

impl Upgrade {
    pub async fn run(self, settings: &Settings) -> Result<Outcome> {
        let config = settings.load_optional()?;
        let unit = Unit::find_when_idle("heddle").await?;
        let daemon = process::host_daemon(&config).await?;
        let runs_this_binary = daemon.is_some_and(is_running_this_binary);
        let mut baseline = Baseline::load(&config)?;
        let Some(installed) = location::installed_binary() else {
            if runs_this_binary {
                return Ok(Outcome::Unchanged);
            }
            return Err(not_upgradable());
        };
        let is_installed = is_this_binary(&installed);
        let plugins = new_plugins(is_installed)?;
        if runs_this_binary && is_installed && baseline.is_none() && are_installed(&plugins) {
            restart_outdated_driver()?;
            return Ok(Outcome::Unchanged);
        }

        if !is_installed || !runs_this_binary {
            // A damaged binary has no version, so any version may replace it.
            if let Ok(version) = installer::version_of(&installed) {
                self.refuse_downgrade(&version)?;
            }
            check_configuration(settings).await?;
        }
        if daemon.is_some() && !runs_this_binary {
            // A daemon that has just started reaches no peer yet, and would give an empty baseline.
            let status = settled_status(&config.run_dir)
                .await
                .map_err(Failure::unavailable)?;
            self.refuse_downgrade(&status.version)?;
            let baseline = baseline.get_or_insert_default();
            baseline.extend(&status);
            baseline.save(&config)?;
        } else if daemon.is_none() && unit.is_started {
            // The daemon keeps crashing, so it is enough that the new one responds.
            baseline.get_or_insert_default();
        }

        install::replace_node(
            settings,
            &installed,
            plugins,
            self.documents,
            self.verbosity,
        )?;
        if installer::has_systemd() {
            systemctl(&["daemon-reload"])?;
        }
        let Some(baseline) = baseline else {
            restart_outdated_driver()?;
            if daemon.is_none() {
                return Ok(Outcome::NotStarted);
            }
            return Ok(Outcome::Installed);
        };
        if !runs_this_binary {
            restart_daemon(daemon, unit)?;
        }
        self.verify(&config, baseline, &installed).await
    }

    fn refuse_downgrade(&self, present: &str) -> Result<()> {
        if !self.force && installer::is_newer(present, VERSION) {
            return Err(Failure::new(format!(
                "cannot upgrade: this host has Heddle {present}, which is newer than {VERSION}: to downgrade, add --force"
            )));
        }
        Ok(())
    }

    /// Waits until the new daemon works as well as the old one did, and ends the upgrade.
    async fn verify(
        &self,
        config: &Config,
        mut baseline: Baseline,
        installed: &Path,
    ) -> Result<Outcome> {
        if self.no_peer_check {
            baseline.forget_peers();
        }
        let outcome = baseline.wait(config, self.wait).await;
        // The driver must match the daemon even if the node has lost its peers.
        restart_outdated_driver()?;
        let status = outcome?;
        let daemon = process::host_daemon(config).await?;
        if !daemon.is_some_and(is_running_this_binary) {
            return Err(Failure::new(format!(
                "the daemon still runs another binary: make its service run {} (see `systemctl cat heddle`), then run this command again",
                installed.display()
            )));
        }
        Baseline::remove(config)?;
        Ok(Outcome::Verified(status.into()))
    }
}

fn not_upgradable() -> Failure {
    Failure::new(if location::has_package() {
        "cannot upgrade: Heddle was installed from a package: install the new package with apt-get or rpm"
    } else {
        "cannot upgrade: this host has no daemon that `heddle init`, `join` or `install --daemon` has installed: run one of these, or `heddle install` for the plugins alone"
    })
}

/// The `heddle-cni` to install. A new one is required unless this binary is already installed.
fn new_plugins(is_installed: bool) -> Result<PathBuf> {
    let binary = env::current_exe()?;
    let beside = binary.with_file_name("heddle-cni");
    if is_installed && !beside.is_file() {
        return location::installed_plugins();
    }
    if !beside.is_file() || installer::version_of(&beside)? != VERSION {
        return Err(Failure::new(format!(
            "cannot upgrade: {} is missing or is not version {VERSION}: copy both new binaries into one directory",
            beside.display()
        )));
    }
    Ok(beside)
}

fn are_installed(plugins: &Path) -> bool {
    location::installed_plugins().is_ok_and(|installed| have_same_content(plugins, &installed))
}

fn is_running_this_binary(process: Pid) -> bool {
    is_this_binary(&process::binary(process))
}

/// Builds from source share a version number, so the contents are compared.
fn is_this_binary(path: &Path) -> bool {
    have_same_content(path, Path::new(THIS_BINARY))
}

/// False if either file cannot be read.
fn have_same_content(one: &Path, other: &Path) -> bool {
    matches!((fs::read(one), fs::read(other)), (Ok(one), Ok(other)) if one == other)
}

/// Runs the checks of `heddle config check`, unless the host isn't in a cluster.
async fn check_configuration(settings: &Settings) -> Result<()> {
    let text = ConfigText::read(&settings.config).map_err(Failure::configuration)?;
    if !text.names_cluster() {
        return Ok(());
    }
    for warning in config::validate(&settings.load()?, &settings.config).await? {
        print_error(&format!("warning: {warning}"));
    }
    Ok(())
}

/// Restarts the daemon if systemd manages it. Any other daemon is left running, because nothing
/// might start it again.
fn restart_daemon(daemon: Option<Pid>, unit: Unit) -> Result<()> {
    let is_managed = installer::has_systemd() && (daemon.is_none() || daemon == unit.process);
    if !is_managed {
        let driver = if installer::has_docker() {
            " and `heddle docker`"
        } else {
            ""
        };
        return Err(Failure::unavailable(format!(
            "Heddle {VERSION} is installed, but heddle.service does not run the daemon: restart `heddle daemon`{driver} yourself, then run this command again"
        )));
    }
    // Unlike a stop and a start, a restart keeps the DNS sockets that systemd holds.
    systemctl(&["restart", "heddle"])?;
    print("restarted the daemon")
}

/// Restarts the Docker driver if it runs another binary. heddle.service restarts it too, but only
/// when the service starts, and without waiting for it.
fn restart_outdated_driver() -> Result<()> {
    let driver = Unit::find(systemd::DOCKER_DRIVER)?.process;
    if driver.is_some_and(|driver| !is_running_this_binary(driver)) {
        systemctl(&["try-restart", systemd::DOCKER_DRIVER])?;
    }
    Ok(())
}
