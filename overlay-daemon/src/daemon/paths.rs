//! Checks the files and directories of the configuration before the daemon uses them.

use std::fs;

use cni::files;
use node_api::Problem;
use node_api::config::{Config, MembershipKind};
use node_api::host::access;
use tracing::warn;

use crate::cni::conflist::Conflist;

/// Checks the credentials of the membership source.
///
/// # Errors
/// If the restrictions of the daemon prevent reading one of the files.
pub fn check_credentials(config: &Config) -> Result<(), Problem> {
    // The daemon waits for a `nodes_file` that it cannot read.
    if config.membership == MembershipKind::Static {
        return Ok(());
    }
    let mut files = config.membership_files().into_iter();
    files.try_for_each(|(key, file)| access::check_readable(&format!("\"{key}\""), file))
}

/// Checks the directories to which the daemon writes. With its files from an earlier run, the daemon can work without writing, for
/// example on a disk that has become read-only: then the problem is only logged.
///
/// # Errors
/// If another user can redirect a directory, or if the daemon needs to write to it and cannot.
pub(crate) fn check_directories(config: &Config) -> Result<(), Problem> {
    let has_state = fs::read_dir(&config.state_dir).is_ok_and(|mut files| files.next().is_some());
    let has_conflist = Conflist::new(config).exists();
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
