//! `heddle config`: checks the configuration and the files that it names, or creates it.

use std::fs;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::ExitCode;

use cli_common::output::{Failure, Result, print, print_error};
use node_api::config::{Config, new_configuration};
use overlay_daemon::commands::check_membership_files;

pub fn check(config: &Config) -> Result {
    config.check_mistakes().map_err(Failure::configuration)?;
    for warning in &config.warnings {
        print_error(&format!("warning: {warning}"));
    }
    match config.missing_file().map_err(Failure::configuration)? {
        Some(missing) => print_error(&format!("warning: {missing}")),
        None => check_membership_files(config).map_err(Failure::configuration)?,
    }
    print(config.to_toml()?.trim_end())?;
    Ok(ExitCode::SUCCESS)
}

/// Does not replace an existing file.
pub fn init(path: &Path) -> Result {
    let failed = |error| Failure::new(format!("cannot create {}: {error}", path.display()));
    let text = new_configuration()?;
    fs::create_dir_all(path.parent().unwrap_or(path)).map_err(failed)?;
    let mut options = fs::File::options();
    let file = options.write(true).create_new(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes()))
        .map_err(failed)?;
    print(&format!(
        "created {}: set \"electors\" and copy \"keys\" to all nodes",
        path.display()
    ))?;
    Ok(ExitCode::SUCCESS)
}
