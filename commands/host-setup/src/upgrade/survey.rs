//! Gathers the facts from which an upgrade is planned. Nothing here changes the host.

use std::collections::BTreeSet;
use std::env;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cli_common::output::{Failure, Result};
use local_node::first_results::settled_status;
use local_node::{api, client};
use nix::unistd::Pid;
use node_api::config::Config;
use node_api::release::is_too_old;
use node_api::status::Status;
use tokio::time::sleep;

use super::baseline::Baseline;
use super::plan::{Daemon, Facts, Installed, Unfinished};
use crate::process::{have_same_content, is_this_binary, runs_this_binary};
use crate::systemd::Unit;
use crate::{VERSION, location, old_release, process};

const ATTEMPTS: usize = 4;
const PAUSE: Duration = Duration::from_secs(1);

pub async fn survey(config: &Config) -> Result<Facts> {
    let unit = Unit::find_when_idle("heddle").await?;
    let mut process = process::host_daemon(config).await?;
    if process.is_some() && process == unit.process && !responds(config).await {
        // The daemon hangs, so treat it like one that keeps crashing: both need a restart.
        process = None;
    }
    let unfinished = Baseline::load(config)?.map(|baseline| Unfinished {
        baseline,
        age: Baseline::age(config),
    });
    let installed = location::installed_binary().map(installed).transpose()?;
    let daemon = match process {
        Some(process) if runs_this_binary(process) => {
            let mut daemon = Daemon {
                is_this_binary: true,
                is_run_by_unit: unit.process == Some(process),
                version: VERSION.to_owned(),
                ..Daemon::default()
            };
            // It is fine if the daemon does not respond yet. The upgrade waits for the daemon
            // later, when it verifies the baseline.
            if unfinished.is_some()
                && let Ok(status) = settled_status(&config.run_dir).await
            {
                daemon.members = members(&status);
            }
            Some(daemon)
        }
        Some(process) => match other_daemon(config, process, unit).await {
            // The daemon exited during our request, so treat it as one that keeps crashing.
            Err(_) if unit.process == Some(process) && !process::binary(process).exists() => None,
            daemon => Some(daemon?),
        },
        None => None,
    };
    Ok(Facts {
        installed,
        has_package: location::has_package(),
        plugins_version: old_release::plugins_version(),
        has_containers: old_release::has_containers(config)?,
        daemon,
        is_unit_started: unit.is_started,
        unfinished,
    })
}

/// Whether the daemon responds. Tries several times, because it may be busy or reloading.
async fn responds(config: &Config) -> bool {
    for _ in 0..ATTEMPTS {
        if client::daemon_version(&config.run_dir).await.is_ok() {
            return true;
        }
        sleep(PAUSE).await;
    }
    false
}

fn installed(path: PathBuf) -> Result<Installed> {
    let is_this_binary = is_this_binary(&path);
    let new_plugins = new_plugins(is_this_binary)?;
    Ok(Installed {
        is_this_binary,
        version: old_release::version_of(&path),
        has_new_plugins: are_installed(&new_plugins),
        new_plugins,
        path,
    })
}

/// Gathers the facts about a daemon that runs a different binary than this one.
async fn other_daemon(config: &Config, process: Pid, unit: Unit) -> Result<Daemon> {
    let version = client::daemon_version(&config.run_dir).await;
    let mut daemon = Daemon {
        is_run_by_unit: unit.process == Some(process),
        version: version.map_err(Failure::unavailable)?,
        ..Daemon::default()
    };
    if is_too_old(&daemon.version) {
        // The peers probably run the same unsupported release, so don't require the new
        // daemon to reach them. We may also be unable to parse the old daemon's full status.
        daemon.baseline.ready = api::status(config).await.is_ok_and(|status| status.ready);
        return Ok(daemon);
    }
    // Wait for the status to settle: a daemon that has just started reaches no peer yet, and would
    // give an empty baseline.
    let status = settled_status(&config.run_dir)
        .await
        .map_err(Failure::unavailable)?;
    daemon.baseline = Baseline::of(&status);
    daemon.members = members(&status);
    Ok(daemon)
}

/// The other members of the cluster, including those that are down. `None` if the node is not
/// ready, because it may not know all members then.
fn members(status: &Status) -> Option<BTreeSet<String>> {
    status.ready.then(|| status.peers.keys().cloned().collect())
}

/// Finds the `heddle-cni` to install. It must be next to the running binary, and have the same
/// version. If there is no such file and the running binary is already installed, returns the
/// installed `heddle-cni`.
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
