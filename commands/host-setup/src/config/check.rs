//! Checks on a configuration that go beyond parsing: whether the referenced files are valid, and
//! whether the running daemon would agree to reload it.

use std::path::Path;

use cli_common::output::{Failure, Result};
use hyper::Method;
use local_node::client;
use node_api::Problem;
use node_api::config::Config;
use node_api::socket::reload::{CHECK_RELOAD, ReloadVerdict};
use overlay_daemon::commands::check_membership_files;

/// Validates the configuration, and returns its warnings. Fails on the first error, or if the
/// running daemon would refuse to reload the file at `path`.
pub async fn validate(config: &Config, path: &Path) -> Result<Vec<Problem>> {
    config.check_mistakes().map_err(Failure::configuration)?;
    let mut warnings = check_files(config)?;
    match reload_refusal(config, path).await {
        Ok(None) => {}
        Ok(Some(refusal)) => return Err(Failure::configuration(refusal)),
        Err(error) => warnings.push(Problem::new(
            "cannot tell whether a reload would be refused",
            error,
        )),
    }
    Ok(warnings)
}

/// Checks the files that the configuration refers to, and returns all warnings. A missing file is
/// only a warning, but the files' contents are then left unchecked.
pub fn check_files(config: &Config) -> Result<Vec<Problem>> {
    let mut warnings = config.warnings.clone();
    match config.missing_file().map_err(Failure::configuration)? {
        Some(missing) => warnings.push(missing),
        None => check_membership_files(config).map_err(Failure::configuration)?,
    }
    Ok(warnings)
}

/// Asks the daemon whether it would reload the file at `path`, and returns the reason if it would
/// refuse. Returns `None` if the daemon would accept the file, or if no daemon uses the file.
///
/// If `run_dir` itself was edited, the daemon still listens in the old directory, so this also
/// tries the default `run_dir`.
pub async fn reload_refusal(
    config: &Config,
    path: &Path,
) -> std::result::Result<Option<String>, client::Error> {
    for run_dir in [&config.run_dir, &Config::default().run_dir] {
        let body = match client::request(run_dir, Method::POST, CHECK_RELOAD).await {
            Ok((status, body)) if status.is_success() => body,
            // A daemon that is starting or exiting gives no verdict.
            Ok(_) | Err(client::Error::Connect { .. }) => continue,
            Err(error) => return Err(error),
        };
        let verdict: ReloadVerdict = client::decode(run_dir, &body).await?;
        if is_daemons_file(path, &verdict) {
            return Ok(verdict.refusal);
        }
    }
    Ok(None)
}

/// Whether `path` is the daemon's configuration file. False for a path that can't be resolved, such
/// as a pipe.
pub fn is_daemons_file(path: &Path, verdict: &ReloadVerdict) -> bool {
    path.canonicalize().is_ok_and(|path| path == verdict.file)
}
