//! Checks the configured files and directories before the daemon uses them.

use std::fs;

use cni::files;
use node_api::Problem;
use node_api::config::{Config, MembershipKind};
use node_api::host::access;
use tracing::warn;

/// Checks that the membership source's credentials are readable.
///
/// # Errors
/// If the daemon's restricted permissions prevent it from reading one of the files.
pub fn check_credentials(config: &Config) -> Result<(), Problem> {
    // An unreadable `nodes_file` isn't fatal: the daemon waits for it.
    if config.membership == MembershipKind::Static {
        return Ok(());
    }
    let mut files = config.membership_files().into_iter();
    files.try_for_each(|(key, file)| access::check_readable(&format!("\"{key}\""), file))
}

/// Checks the directories that the daemon writes to. If its files from an earlier run exist, the
/// daemon can work without writing, for example on a disk that has become read-only. In that case
/// the problem is only logged.
///
/// # Errors
/// If another user can redirect a directory, or if the daemon needs to write to it and cannot.
pub(crate) fn check_directories(config: &Config) -> Result<(), Problem> {
    // Treat an unreadable directory as empty, which makes write access mandatory below.
    let has_state = fs::read_dir(&config.state_dir).is_ok_and(|mut files| files.next().is_some());
    let has_conflist = config.conflist_path().is_file();
    for (key, directory, has_files) in [
        ("\"run_dir\"", &config.run_dir, false),
        ("\"state_dir\"", &config.state_dir, has_state),
        ("\"cni_conf_dir\"", &config.cni_conf_dir, has_conflist),
    ] {
        files::reject_foreign_links(directory).map_err(|error| Problem::new(key, error))?;
        match access::check_writable(key, directory) {
            Err(problem) if has_files => warn!("{problem}"),
            result => result?,
        }
    }
    Ok(())
}
