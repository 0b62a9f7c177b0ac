//! Decides what `heddle upgrade` does, from the host's facts and the options alone.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use node_api::release::is_too_old;

use super::baseline::Baseline;
use crate::VERSION;
use crate::old_release::TooOld;

/// The baseline of an unfinished upgrade expires after this long. It does not expire if the
/// unfinished upgrade was to this same binary.
const BASELINE_LIFETIME: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Default)]
pub struct Facts {
    /// The installed `heddle` binary. `None` if there is none, or if it was installed from a
    /// package or by hand.
    pub installed: Option<Installed>,
    pub has_package: bool,
    pub plugins_version: Option<String>,
    pub has_containers: bool,
    /// `None` if no daemon listens on the socket.
    pub daemon: Option<Daemon>,
    /// Whether heddle.service runs, or systemd keeps trying to start it.
    pub is_unit_started: bool,
    pub unfinished: Option<Unfinished>,
}

#[derive(Clone, Debug, Default)]
pub struct Installed {
    pub path: PathBuf,
    pub is_this_binary: bool,
    /// `None` if the binary is damaged, in which case any version may replace it.
    pub version: Option<String>,
    /// The `heddle-cni` to install.
    pub new_plugins: PathBuf,
    pub has_new_plugins: bool,
}

#[derive(Debug, Default)]
pub struct Daemon {
    pub is_this_binary: bool,
    pub is_run_by_unit: bool,
    pub version: String,
    /// The node's readiness and reachable peers before the upgrade.
    pub baseline: Baseline,
    /// The other nodes of the cluster, whether or not they are reachable. `None` if unknown.
    pub members: Option<BTreeSet<String>>,
}

/// An upgrade that was interrupted, or after which the node did not meet its baseline.
#[derive(Debug, Default)]
pub struct Unfinished {
    pub baseline: Baseline,
    pub age: Duration,
}

#[derive(Debug)]
pub enum Plan {
    /// This binary and its plugins are already installed, and the daemon is running this binary.
    Unchanged,
    Install(Installation),
}

#[derive(Debug)]
pub struct Installation {
    pub replaces: Installed,
    /// Whether to validate the configuration first. False if this binary is already installed and
    /// running as the daemon.
    pub checks_configuration: bool,
    pub daemon: DaemonStep,
}

/// What to do with the daemon after the installation. A variant's `Baseline` is what the node must
/// meet afterwards.
#[derive(Debug)]
pub enum DaemonStep {
    LeaveStopped,
    /// The daemon already runs this binary.
    LeaveRunning,
    /// The daemon already runs this binary, but the upgrade that started it is unfinished.
    Verify(Baseline),
    Restart(Baseline),
    /// Restart a daemon that keeps crashing or hangs. Such a daemon reports no status, so the only
    /// baseline is the one that an unfinished upgrade may have saved.
    Revive(Baseline),
    /// The daemon runs outside heddle.service, so the operator must restart it: if we stopped it,
    /// it might stay down.
    AskForRestart(Baseline),
}

/// Why the upgrade is refused. A refused upgrade changes nothing.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("Heddle was installed from a package: install the new package with apt-get or rpm")]
    Packaged,
    #[error(
        "this host has no daemon that `heddle init`, `join` or `install --daemon` has installed: run one of these, or `heddle install` for the plugins alone"
    )]
    NotInstalled,
    #[error("this host has Heddle {0}, which is newer than {VERSION}: to downgrade, add --force")]
    Newer(String),
    #[error(transparent)]
    TooOld(TooOld),
}

/// Decides what the upgrade does on a host with these `facts`. `may_downgrade` is true with
/// `--force`.
pub fn plan(facts: &Facts, may_downgrade: bool) -> Result<Plan, Refusal> {
    let daemon = facts.daemon.as_ref();
    let runs_this_binary = daemon.is_some_and(|daemon| daemon.is_this_binary);
    let Some(installed) = &facts.installed else {
        if runs_this_binary {
            return Ok(Plan::Unchanged);
        }
        check_supported(facts)?;
        if facts.has_package {
            return Err(Refusal::Packaged);
        }
        return Err(Refusal::NotInstalled);
    };
    let is_current = runs_this_binary && installed.is_this_binary;
    if is_current && installed.has_new_plugins && facts.unfinished.is_none() {
        return Ok(Plan::Unchanged);
    }
    let is_newer = |version: &&str| installer::is_newer(version, VERSION);
    if !may_downgrade && let Some(newer) = daemon_versions(facts).find(is_newer) {
        return Err(Refusal::Newer(newer.to_owned()));
    }
    check_supported(facts)?;
    Ok(Plan::Install(Installation {
        replaces: installed.clone(),
        checks_configuration: !is_current,
        daemon: daemon_step(facts, installed),
    }))
}

/// The versions of the installed binary and of the running daemon.
fn daemon_versions(facts: &Facts) -> impl Iterator<Item = &str> {
    let installed = facts.installed.iter();
    let running = facts.daemon.iter().map(|daemon| daemon.version.as_str());
    installed
        .filter_map(|installed| installed.version.as_deref())
        .chain(running)
}

fn check_supported(facts: &Facts) -> Result<(), Refusal> {
    let mut versions = daemon_versions(facts).chain(facts.plugins_version.as_deref());
    match versions.find(|version| is_too_old(version)) {
        Some(version) if facts.has_containers => Err(Refusal::TooOld(TooOld(version.to_owned()))),
        _ => Ok(()),
    }
}

fn daemon_step(facts: &Facts, installed: &Installed) -> DaemonStep {
    let saved = saved_baseline(facts, installed);
    let Some(daemon) = &facts.daemon else {
        if facts.is_unit_started {
            return DaemonStep::Revive(saved.unwrap_or_default());
        }
        // systemd restarts a failing daemon forever, so if the unit is stopped, the operator
        // stopped it on purpose. That does not hold for a daemon that ran outside the unit before
        // an unfinished upgrade. Such a daemon may have failed to start, so ask the operator to
        // restart it.
        let saved = saved.filter(|saved| saved.is_outside_unit);
        return saved.map_or(DaemonStep::LeaveStopped, DaemonStep::AskForRestart);
    };
    if daemon.is_this_binary {
        return saved.map_or(DaemonStep::LeaveRunning, DaemonStep::Verify);
    }
    let mut baseline = saved.unwrap_or_default();
    baseline.extend(&daemon.baseline);
    baseline.is_outside_unit = !daemon.is_run_by_unit;
    if daemon.is_run_by_unit {
        DaemonStep::Restart(baseline)
    } else {
        DaemonStep::AskForRestart(baseline)
    }
}

/// An unfinished upgrade's baseline, without the peers that have left the cluster. `None` if there
/// is no such baseline, or it has expired.
fn saved_baseline(facts: &Facts, installed: &Installed) -> Option<Baseline> {
    let unfinished = facts.unfinished.as_ref()?;
    let daemon = facts.daemon.as_ref();
    let is_repeated = daemon.map_or(installed.is_this_binary, |daemon| daemon.is_this_binary);
    if !is_repeated && unfinished.age > BASELINE_LIFETIME {
        return None;
    }
    let mut baseline = unfinished.baseline.clone();
    if let Some(members) = daemon.and_then(|daemon| daemon.members.as_ref()) {
        baseline.peers.retain(|peer| members.contains(peer));
    }
    Some(baseline)
}
