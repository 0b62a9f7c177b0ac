//! Another user has created symbolic links where root writes files. No call may create, change or
//! remove anything that the links point to. The links are in a world-writable directory without the
//! sticky bit, because with it the kernel's `protected_symlinks` would hide a missing check.
mod daemon;
mod plugins;

use std::fs;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::Path;

use anyhow::ensure;
use lab::overlay::NEEDS;
use lab::{Case, Need, Node, Result, cases};

/// The user that creates the links.
const ATTACKER: u32 = 1000;
/// A world-writable directory.
const SHARED: &str = "/run/shared";
/// A file and a directory that the links point to.
const TARGET_FILE: &str = "/run/target";
const TARGET_DIR: &str = "/run/targets";
const CONTENT: &str = "written by root";

pub fn cases() -> Vec<Case> {
    cases![
        [Need::HeddleCni];
        plugins::lease_files_do_not_follow_links,
        plugins::lease_files_do_not_change_through_hard_links,
        plugins::tuning_backups_do_not_follow_links,
        plugins::cached_results_do_not_follow_links,
        daemon::files_do_not_follow_links: NEEDS,
        daemon::linked_directories_are_rejected: NEEDS,
    ]
}

/// Creates the targets and the world-writable directory. Must run in the node.
fn create_targets() -> Result {
    fs::write(TARGET_FILE, CONTENT)?;
    fs::create_dir_all(TARGET_DIR)?;
    fs::create_dir_all(SHARED)?;
    Ok(fs::set_permissions(
        SHARED,
        fs::Permissions::from_mode(0o777),
    )?)
}

/// Creates a link that belongs to the attacker, with its parent directories.
fn create_link(path: &Path, target: &str) -> Result {
    for parent in path.ancestors().skip(1) {
        if parent.starts_with(SHARED) && parent != Path::new(SHARED) && !parent.exists() {
            fs::create_dir_all(parent)?;
            fs::set_permissions(parent, fs::Permissions::from_mode(0o777))?;
            lchown(parent, Some(ATTACKER), Some(ATTACKER))?;
        }
    }
    symlink(target, path)?;
    Ok(lchown(path, Some(ATTACKER), Some(ATTACKER))?)
}

/// Fails unless the targets are unchanged.
fn ensure_unchanged(node: &Node, what: &str) -> Result {
    node.run(|| {
        let text = fs::read_to_string(TARGET_FILE).unwrap_or_default();
        ensure!(text == CONTENT, "{what}: {TARGET_FILE} contains {text:?}");
        let mode = fs::metadata(TARGET_FILE)?.permissions().mode() & 0o777;
        ensure!(
            mode & 0o022 == 0 && mode & 0o400 != 0,
            "{what}: mode {mode:o}"
        );
        let entries: Vec<_> = fs::read_dir(TARGET_DIR)?.flatten().collect();
        ensure!(entries.is_empty(), "{what}: created {entries:?}");
        Ok(())
    })
}
