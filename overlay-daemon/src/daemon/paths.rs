//! Checks the configured files and directories before the daemon uses them.

use std::fs;
use std::path::Path;

use cni::files;
use node_api::Problem;
use node_api::config::{Config, MembershipKind};
use node_api::host::access;
use tracing::warn;

use crate::cni::conflist::Conflist;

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
    let has_conflist = Conflist::new(config).exists();
    check_directory("\"run_dir\"", &config.run_dir, WriteAccess::Required)?;
    check_directory(
        "\"state_dir\"",
        &config.state_dir,
        WriteAccess::optional_if(has_state),
    )?;
    check_directory(
        "\"cni_conf_dir\"",
        &config.cni_conf_dir,
        WriteAccess::optional_if(has_conflist),
    )
}

/// Whether the daemon can start without write access to a directory.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteAccess {
    Required,
    Optional,
}

impl WriteAccess {
    fn optional_if(has_files: bool) -> Self {
        if has_files {
            Self::Optional
        } else {
            Self::Required
        }
    }
}

/// Checks the directory that the setting `key` names.
fn check_directory(key: &str, directory: &Path, access: WriteAccess) -> Result<(), Problem> {
    files::reject_foreign_links(directory).map_err(|error| Problem::new(key, error))?;
    match access::check_writable(key, directory) {
        Err(problem) if access == WriteAccess::Optional => {
            warn!("{problem}");
            Ok(())
        }
        result => result,
    }
}
