//! `heddle provision`: finds the binaries to install, and calls the crate `provision`.

use std::env;
use std::path::{Path, PathBuf};

use cli_common::output::{Failure, Result};
use host_setup::{Settings, UNIT_CONFIG, location};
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
    provision::run(&options, &read_binaries(&options.binaries)?)
}

/// The binaries in the given directories, then this machine's own.
fn read_binaries(directories: &[PathBuf]) -> Result<Vec<Binaries>> {
    let mut all = Vec::new();
    for directory in directories {
        let (heddle, plugins) = (directory.join("heddle"), directory.join("heddle-cni"));
        all.push(Binaries::read(&heddle, &plugins)?);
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
