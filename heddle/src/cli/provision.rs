//! `heddle provision`: finds the binaries to install, and calls the crate `provision`.

use std::env;
use std::path::Path;

use cli_common::output::{Failure, Result};
use host_setup::{Settings, UNIT_CONFIG, location};
use ipnetwork::IpNetwork;
use node_api::config::{ConfigText, SettingKey};
use node_host::host_addresses;
use provision::Binaries;
pub use provision::Options;

pub fn run(mut options: Options, settings: &Settings) -> Result {
    let has_other_config = settings.config != Path::new(UNIT_CONFIG);
    if has_other_config || settings.node_name.is_some() || settings.run_dir.is_some() {
        return Err(Failure::usage(
            "--config, --node-name and --run-dir apply to a single host: run `heddle init` or `heddle join` with them on that host",
        ));
    }
    options.underlay.clone_from(&settings.underlay);
    if options.trusted_networks.is_none() && !options.downgrade {
        options.trusted_networks = networks_of_environment(settings)?;
    }
    options.validate()?;
    provision::run(&options, &read_binaries(&options)?)
}

/// Reads `HEDDLE_TRUSTED_NETWORKS` from the local environment, because ssh would not pass the
/// variable on to the remote hosts. This machine's own configuration file is ignored.
fn networks_of_environment(settings: &Settings) -> Result<Option<Vec<IpNetwork>>> {
    let Some(variable) = SettingKey::new("trusted_networks").overriding_variable() else {
        return Ok(None);
    };
    let config = ConfigText::example(&settings.config)?
        .load_with_placeholders(settings, host_addresses)
        .map_err(Failure::configuration)?;
    if config.trusted_networks.as_ref().is_some_and(Vec::is_empty) {
        return Err(Failure::usage(format!(
            "{variable} is empty: unset it, and encrypt all traffic with --encrypt"
        )));
    }
    Ok(config.trusted_networks)
}

/// Reads the binaries in the `--binaries` directories, followed by this machine's own binaries. A
/// downgrade needs an older release, so it uses only the `--binaries` directories.
fn read_binaries(options: &Options) -> Result<Vec<Binaries>> {
    let mut all = Vec::new();
    for directory in &options.binaries {
        let (heddle, plugins) = (directory.join("heddle"), directory.join("heddle-cni"));
        all.push(Binaries::read(&heddle, &plugins)?);
    }
    if options.downgrade {
        return Ok(all);
    }
    let heddle = env::current_exe()?;
    // If it isn't found, fall back to the usual path so that the error message names it.
    let plugins = location::plugins(&heddle);
    let plugins = plugins.unwrap_or_else(|_| heddle.with_file_name("heddle-cni"));
    match Binaries::read(&heddle, &plugins) {
        Ok(own) => all.push(own),
        Err(failure) if all.is_empty() => return Err(failure),
        // The given directories may cover all hosts.
        Err(_) => {}
    }
    Ok(all)
}
