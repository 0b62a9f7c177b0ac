//! `heddle config`: checks the configuration and the files that it names, or creates it.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::ExitCode;

use cli_common::output::{Failure, Result, counted, print, print_error};
use node_api::config::{Config, new_configuration};
use overlay_daemon::commands::check_membership_files;

/// The verdict is the last line. It is a comment, so that the output is TOML.
pub fn check(config: &Config, path: &Path) -> Result {
    config.check_mistakes().map_err(Failure::configuration)?;
    let mut warnings = config.warnings.clone();
    match config.missing_file().map_err(Failure::configuration)? {
        Some(missing) => warnings.push(missing),
        None => check_membership_files(config).map_err(Failure::configuration)?,
    }
    print(&config.to_toml()?)?;
    for warning in &warnings {
        print_error(&format!("warning: {warning}"));
    }
    let reservation = match warnings.len() {
        0 => String::new(),
        count => format!(", with {}", counted(count, "warning")),
    };
    print(&format!("# {} is valid{reservation}", path.display()))?;
    Ok(ExitCode::SUCCESS)
}

/// Does not replace an existing file.
pub fn init(path: &Path) -> Result {
    let failed = |error: io::Error| {
        let remedy = match error.kind() {
            ErrorKind::PermissionDenied => ": run this command as root, with sudo",
            _ => "",
        };
        Failure::new(format!("cannot create {}: {error}{remedy}", path.display()))
    };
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
