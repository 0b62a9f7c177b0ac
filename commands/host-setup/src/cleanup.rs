//! Removes what the daemon created on this node, for `heddle cleanup`, `leave` and `uninstall`.

use std::process::ExitCode;

use cli_common::output::{Failure, Result, print};
use local_node::api;
use node_api::config::Config;
use overlay_daemon::commands::{Cleanup, check_cleanup, remove_gate, remove_idle_dns_link};

use crate::settings::Settings;
use crate::{firewall, systemd};

/// `heddle cleanup`. With `force`, it also cleans up while the daemon runs.
pub async fn run(settings: &Settings, force: bool) -> Result {
    let config = &settings.load()?;
    if !force && let Err(failure) = check_daemon_stopped(config).await {
        return Err(Failure::new(format!("{failure}, or use --force")));
    }
    stop_unused_driver(settings, config).await;
    let Cleanup {
        removed, restored, ..
    } = clean_node(config)?;
    if removed.is_empty() && restored.is_empty() {
        print("nothing to remove")?;
    }
    if !removed.is_empty() {
        print(&format!("removed: {}", removed.join(", ")))?;
    }
    if !restored.is_empty() {
        print(&format!("restored: {}", restored.join(", ")))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// `heddle cleanup --check`.
pub fn check(config: &Config) -> Result {
    check_cleanup(config)?;
    Ok(ExitCode::SUCCESS)
}

/// `heddle cleanup --guard`.
pub fn guard(config: &Config) -> Result {
    print(if remove_guard(config)? {
        "removed: the guard missing_rules"
    } else {
        "nothing to remove"
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Removes the guard `missing_rules`, with which an older daemon's containers would be cut off by
/// the next flush of nftables, and a link that it would leave behind. Returns whether the guard existed.
pub(crate) fn remove_guard(config: &Config) -> Result<bool> {
    remove_idle_dns_link().map_err(Failure::new)?;
    remove_gate(config)
        .map_err(|error| Failure::new(format!("cannot remove the guard missing_rules: {error}")))
}

/// Removes Heddle's network from Docker, and everything that the daemon created on this node.
/// Returns a line of output for each object that was removed or restored.
pub(crate) async fn remove_daemon_objects(settings: &Settings) -> Result<Vec<String>> {
    let config = settings.load_optional()?;
    check_daemon_stopped(&config).await?;
    check_cleanup(&config)?;
    systemd::stop_docker_driver(settings);
    let mut lines = Vec::new();
    if installer::has_docker() {
        let was_removed = docker_driver::remove(&config).await?;
        if was_removed {
            lines.push("removed Docker's network \"heddle\"".to_owned());
        }
    }
    let report = clean_node(&config)?;
    for object in report.removed {
        lines.push(format!("removed {object}"));
    }
    for object in report.restored {
        lines.push(format!("restored {object}"));
    }
    Ok(lines)
}

/// Stops the Docker driver if the daemon is stopped and no containers are left. The driver keeps
/// running without the daemon, and would recreate what the caller is about to remove.
pub async fn stop_unused_driver(settings: &Settings, config: &Config) {
    if !api::is_daemon_running(config).await && check_cleanup(config).is_ok() {
        systemd::stop_docker_driver(settings);
    }
}

/// Fails if the daemon is running, because it would recreate what a cleanup removes.
pub(crate) async fn check_daemon_stopped(config: &Config) -> Result<()> {
    if api::is_daemon_running(config).await {
        return Err(Failure::new(
            "the daemon is running and would restore what is removed: stop it first (systemctl stop heddle, or in your service manager)",
        ));
    }
    Ok(())
}

/// Refuses `command` if containers still use the daemon's network.
pub(crate) fn check_no_containers(config: &Config, command: &str) -> Result<()> {
    check_cleanup(config).map_err(|problem| {
        let problem = problem.with_remedy(
            "remove the containers that `heddle pods` lists, then run this command again",
        );
        Failure::new(format!("cannot {command}: {problem}"))
    })
}

/// Removes everything that the daemon created, and our rules in the host's firewall. Returns what
/// was removed or restored.
pub(crate) fn clean_node(config: &Config) -> Result<Cleanup> {
    let mut report = overlay_daemon::commands::cleanup(config).map_err(Failure::new)?;
    report.removed.extend(firewall::close(config)?);
    Ok(report)
}
