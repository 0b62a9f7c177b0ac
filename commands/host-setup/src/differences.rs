//! `heddle differences`: reports how this host differs from the state that the options of
//! `heddle provision` describe. It changes nothing.

use cli_common::output::Result;
use host_facts::differences::{Description, Differences};
use itertools::Itertools;
use local_node::api;
use node_api::config::Config;

use crate::networks::{self, Action, Runtimes, Step};
use crate::settings::Settings;
use crate::systemd::{DOCKER_DRIVER, Unit};
use crate::{config, firewall, install, location, process};

/// Compares this host with `wanted`.
///
/// # Errors
/// Fails if a wanted setting or network would be refused, or if the host cannot be inspected.
pub async fn find(wanted: &Description, settings: &Settings) -> Result<Differences> {
    let mut differences = Differences::default();
    let is_node = settings.read_text()?.names_cluster();
    let mut new_config = None;
    if !wanted.settings.is_empty() {
        let (config, changed) = config::preview(&wanted.settings, settings).await?;
        differences.settings = changed;
        new_config = Some(config);
    }
    if !wanted.networks.is_empty() {
        let config = new_config.map_or_else(|| settings.load_optional(), Ok)?;
        if is_node {
            networks::check_supported(&config)?;
        }
        let mut runtimes = Runtimes::find()?;
        // Querying a stopped runtime could start it through socket activation. Skip the query, and
        // count all wanted networks as missing from that runtime.
        let stopped = runtimes.usable.extract_if(.., |it| !it.is_running());
        let missing = stopped.cartesian_product(&wanted.networks);
        let mut steps = missing
            .map(|(runtime, network)| Step {
                action: Action::Create,
                runtime,
                network,
            })
            .collect_vec();
        steps.extend(runtimes.steps(&wanted.networks, &config).await?);
        for Step {
            action,
            runtime,
            network,
        } in steps
        {
            let list = match action {
                Action::Create => &mut differences.networks,
                Action::ChangePorts => &mut differences.port_lists,
            };
            list.push(format!("{network} for {runtime}"));
        }
        differences.skipped_runtimes = runtimes.skipped;
    }
    if !is_node {
        return Ok(differences);
    }
    let config = settings.load()?;
    let unit = Unit::find("heddle")?;
    if is_run_outside_unit(&config, unit).await? {
        return Ok(differences);
    }
    differences.repairs = repairs(settings, unit)?;
    if !wanted.no_firewall {
        let status = api::status(&config).await.ok();
        let firewall = firewall::closed_firewall(&config, status.as_ref())?;
        differences.closed_firewall = firewall.map(str::to_owned);
    }
    Ok(differences)
}

/// Whether the host has systemd, but the daemon runs outside heddle.service. Such a host must not
/// be repaired, because `heddle init` would start a second daemon.
async fn is_run_outside_unit(config: &Config, unit: Unit) -> Result<bool> {
    let daemon = process::host_daemon(config).await?;
    Ok(installer::has_systemd() && daemon.is_some() && !unit.is_started)
}

/// The repairs that `heddle init` would make to the installed files and the units. `unit` is the
/// state of heddle.service.
fn repairs(settings: &Settings, unit: Unit) -> Result<Vec<String>> {
    let mut repairs = Vec::new();
    // If another build is installed, `heddle provision` upgrades the host, which replaces the files
    // anyway. So check the files only if the installed binary is this build.
    let installed = location::installed_or_packaged_binary();
    if let Some(installed) = installed.filter(|path| process::is_this_binary(path)) {
        let missing = install::missing_files(settings, &installed)?;
        repairs.extend(missing.iter().map(|files| format!("install {files}")));
    }
    if !installer::has_systemd() {
        return Ok(repairs);
    }
    if unit.is_disabled {
        repairs.push("enable heddle.service".to_owned());
    }
    if !unit.is_started {
        repairs.push("start heddle.service".to_owned());
    } else if installer::has_docker() && !docker_driver::is_served() {
        let driver = Unit::find(DOCKER_DRIVER)?;
        if !driver.is_started && !driver.is_masked {
            repairs.push(format!("start {DOCKER_DRIVER}"));
        }
    }
    Ok(repairs)
}
