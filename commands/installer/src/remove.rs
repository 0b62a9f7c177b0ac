//! Removes installed files, and restores the files that they replaced.

use std::fs;
use std::path::{Path, PathBuf};

use super::error::{Error, Result};
use super::files::{self, FileState};
use super::lock::DirectoryLock;
use super::manifest::Manifest;
use super::notice::{Action, Change, Notice, Report};
use super::signals::BlockedSignals;

/// Removes the files listed in a directory's manifest, except those modified since installation.
/// Returns `false` if there is no manifest.
///
/// # Errors
/// If a file cannot be removed. The manifest remains, so that the removal can be repeated.
pub fn uninstall(bin: &Path, dry_run: bool, report: Report) -> Result<bool> {
    if !bin.is_dir() {
        return Ok(false);
    }
    // Signals are postponed only while waiting for the lock. An interrupted removal can be
    // repeated.
    let signals = BlockedSignals::new();
    let lock = if dry_run {
        None
    } else {
        DirectoryLock::new(bin, &signals)?
    };
    drop(signals);
    let created_dirs = remove_files(bin, dry_run, report)?;
    // The lock file has to go first, or its directory would not be empty.
    drop(lock);
    let Some(created_dirs) = created_dirs else {
        return Ok(false);
    };
    if !dry_run {
        files::remove_empty_dirs(created_dirs);
    }
    Ok(true)
}

/// Like `uninstall`, but takes no lock and removes no directories. Returns the directories that the
/// installation created, or `None` if there is no manifest.
pub fn remove_files(bin: &Path, dry_run: bool, report: Report) -> Result<Option<Vec<PathBuf>>> {
    let manifest = Manifest::read(bin)?;
    if !dry_run {
        files::remove_temporary(manifest.path());
    }
    if !manifest.was_found() {
        return Ok(None);
    }
    let mut changes = Vec::new();
    let result = remove_listed(&manifest, dry_run, report, &mut changes);
    // The changes before an error are reported too.
    for change in Change::group(changes) {
        let notice = if dry_run {
            Notice::Planned(change)
        } else {
            Notice::Done(change)
        };
        report(&notice);
    }
    result?;
    Ok(Some(manifest.dirs().collect()))
}

/// Removes the listed files and then the manifest, appending each change to `changes`. Stops at the
/// first error.
fn remove_listed(
    manifest: &Manifest,
    dry_run: bool,
    report: Report,
    changes: &mut Vec<(Action, PathBuf)>,
) -> Result<()> {
    for path in manifest.installed_files() {
        if !dry_run {
            files::remove_temporary(path);
            files::remove_temporary(&files::backup_path(path));
        }
        let change = remove_or_restore(path, manifest, dry_run, report)?;
        changes.extend(change);
    }
    changes.push(remove(manifest.path().to_owned(), dry_run)?);
    Ok(())
}

/// Removes an installed file, or restores its backup if it has one. Returns `None` if neither the
/// file nor a backup exists. If the file was modified after its installation, keeps it, reports
/// that, and also returns `None`.
fn remove_or_restore(
    path: &Path,
    manifest: &Manifest,
    dry_run: bool,
    report: Report,
) -> Result<Option<(Action, PathBuf)>> {
    let state = FileState::of(path)?;
    let path = path.to_owned();
    let backup = files::backup_path(&path);
    let exists = state != FileState::Absent;
    let has_backup = manifest.has_backup(&path) && FileState::of(&backup)? != FileState::Absent;
    let is_modified = exists && !manifest.installed(&state, &path);
    if has_backup && files::is_same(&path, &backup) {
        // The installation was killed after creating the backup but before replacing the file.
        remove(backup, dry_run).map(Some)
    } else if is_modified {
        let backup = has_backup.then_some(backup);
        report(&Notice::Modified { path, backup });
        Ok(None)
    } else if has_backup {
        if !dry_run {
            fs::rename(backup, &path).map_err(Error::file("write", &path))?;
        }
        Ok(Some((Action::Restored, path)))
    } else if exists {
        remove(path, dry_run).map(Some)
    } else {
        Ok(None)
    }
}

fn remove(path: PathBuf, dry_run: bool) -> Result<(Action, PathBuf)> {
    if !dry_run {
        files::remove(&path)?;
    }
    Ok((Action::Removed, path))
}
