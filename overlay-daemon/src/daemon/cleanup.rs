//! `heddle cleanup`: removes everything that the daemon created on this node.

use itertools::Itertools;
use node_api::config::Config;
use node_api::{Problem, state_files};
use node_host::run_files;

use super::FEATURES;
use crate::core::Cleanup;

/// What could not be removed.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().join("; "))]
pub struct CleanupError(pub Vec<Problem>);

/// Removes the conflist and the daemon's kernel objects and files, and restores the sysctls.
///
/// The node CIDR claim is deleted along with the files, but the electors only release the CIDR
/// after `heddle forget`.
///
/// # Errors
/// If there are pods on the bridge, fails without removing anything, because the runtime needs the
/// conflist to delete them. Otherwise the error lists whatever couldn't be removed, and everything
/// else is gone.
pub fn cleanup(config: &Config) -> Result<Cleanup, CleanupError> {
    check_cleanup(config).map_err(|problem| CleanupError(vec![problem]))?;
    let mut cleanup = Cleanup::default();
    for feature in FEATURES.iter().rev() {
        feature.cleanup(config, &mut cleanup);
    }
    // `state_dir` and `run_dir` may be the same directory, so remove both the state files and the
    // runtime files from each.
    let is_own = |name: &str| state_files::is_listed(name) || run_files::is_listed(name);
    cleanup.remove_files(&config.state_dir, is_own);
    cleanup.remove_files(&config.run_dir, is_own);
    if cleanup.problems.is_empty() {
        Ok(cleanup)
    } else {
        Err(CleanupError(cleanup.problems))
    }
}

/// Checks that [`cleanup`] is allowed to run, without changing anything.
///
/// # Errors
/// If there are pods on the bridge.
pub fn check_cleanup(config: &Config) -> Result<(), Problem> {
    FEATURES
        .iter()
        .try_for_each(|feature| feature.check_cleanup(config))
}
