//! `heddle config`: checks the configuration, the files that it names, and whether a reload would accept it; or creates it.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::ExitCode;

use cli_common::output::{Failure, Result, counted, print, print_error};
use diagnosis::client;
use hyper::Method;
use node_api::Problem;
use node_api::config::{Config, new_configuration};
use node_api::socket::reload::{CHECK_RELOAD, ReloadVerdict};
use overlay_daemon::commands::check_membership_files;

/// The verdict is the last line. It is a comment, so that the output is TOML.
pub async fn check(config: &Config, path: &Path) -> Result {
    config.check_mistakes().map_err(Failure::configuration)?;
    let mut warnings = config.warnings.clone();
    match config.missing_file().map_err(Failure::configuration)? {
        Some(missing) => warnings.push(missing),
        None => check_membership_files(config).map_err(Failure::configuration)?,
    }
    match reload_refusal(config, path).await {
        Ok(None) => {}
        Ok(Some(refusal)) => return Err(Failure::configuration(refusal)),
        Err(error) => warnings.push(Problem::new(
            "cannot tell whether a reload would be refused",
            error,
        )),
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

/// Why the daemon that runs with this file would not reload it. It listens in the default `run_dir` if that key is the change.
async fn reload_refusal(
    config: &Config,
    path: &Path,
) -> std::result::Result<Option<String>, client::Error> {
    for run_dir in [&config.run_dir, &Config::default().run_dir] {
        let body = match client::request(run_dir, Method::POST, CHECK_RELOAD).await {
            Ok((status, body)) if status.is_success() => body,
            // Releases up to 0.2.0 lack the route.
            Ok(_) | Err(client::Error::Connect { .. }) => continue,
            Err(error) => return Err(error),
        };
        let verdict: ReloadVerdict = serde_json::from_slice(&body)?;
        if path.canonicalize().is_ok_and(|path| path == verdict.file) {
            return Ok(verdict.refusal);
        }
    }
    Ok(None)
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
