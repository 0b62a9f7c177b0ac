//! Removes installed files, and restores the files that they replaced.

use std::fs;
use std::path::{Path, PathBuf};

use super::error::{Error, Result};
use super::files::{self, State};
use super::lock::DirectoryLock;
use super::manifest::Manifest;
use super::notice::{Action, Change, Notice, Report};
use super::signals::BlockedSignals;

/// Removes the files in the manifest of a directory that were not modified since their installation. Returns `false` if there is
/// no manifest.
///
/// # Errors
/// If a file cannot be removed. The manifest remains, so that the removal can be repeated.
pub fn uninstall(bin: &Path, dry_run: bool, report: Report) -> Result<bool> {
    if !bin.is_dir() {
        return Ok(false);
    }
    let signals = BlockedSignals::new();
    let lock = match dry_run {
        true => None,
        false => DirectoryLock::new(bin, &signals)?,
    };
    drop(signals);
    let dirs = remove_files(bin, dry_run, report)?;
    drop(lock);
    let had_manifest = dirs.is_some();
    if !dry_run {
        files::remove_empty_dirs(dirs.into_iter().flatten());
    }
    Ok(had_manifest)
}

/// As [`uninstall`], for a caller that holds the lock. Returns the directories that the installation created, or `None` if there is
/// no manifest.
pub fn remove_files(bin: &Path, dry_run: bool, report: Report) -> Result<Option<Vec<PathBuf>>> {
    let manifest = Manifest::read(bin)?;
    if !dry_run {
        files::remove_temporary(manifest.path());
    }
    if !manifest.exists() {
        return Ok(None);
    }
    let mut changes = Vec::new();
    let result = remove_listed(&manifest, dry_run, report, &mut changes);
    for change in Change::group(changes) {
        report(&match dry_run {
            true => Notice::Planned(change),
            false => Notice::Done(change),
        });
    }
    result?;
    Ok(Some(manifest.dirs().collect()))
}

/// Removes the files in the manifest, then the manifest, and appends the changes up to the first error.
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
        if let Some(removal) = Removal::plan(path, manifest)? {
            changes.extend(removal.apply(dry_run, report)?);
        }
    }
    changes.extend(Removal::Remove(manifest.path().to_owned()).apply(dry_run, report)?);
    Ok(())
}

enum Removal {
    Remove(PathBuf),
    /// Replace the file by its backup.
    Restore {
        path: PathBuf,
        backup: PathBuf,
    },
    /// The file was modified since its installation.
    Keep {
        path: PathBuf,
        backup: Option<PathBuf>,
    },
}

impl Removal {
    fn plan(path: &Path, manifest: &Manifest) -> Result<Option<Self>> {
        let state = State::of(path)?;
        let path = path.to_owned();
        let backup = files::backup_path(&path);
        let has_backup = manifest.has_backup(&path) && State::of(&backup)? != State::Absent;
        let is_modified = state != State::Absent && !manifest.installed(&state, &path);
        Ok(match has_backup.then_some(backup) {
            // The installation was killed between the creation of the backup and the replacement of the file.
            Some(backup) if files::is_same(&path, &backup) => Some(Self::Remove(backup)),
            backup if is_modified => Some(Self::Keep { path, backup }),
            Some(backup) => Some(Self::Restore { path, backup }),
            None => (state != State::Absent).then_some(Self::Remove(path)),
        })
    }

    fn apply(self, dry_run: bool, report: Report) -> Result<Option<(Action, PathBuf)>> {
        Ok(match self {
            Self::Keep { path, backup } => {
                report(&Notice::Modified { path, backup });
                None
            }
            Self::Remove(path) => {
                if !dry_run {
                    files::remove(&path)?;
                }
                Some((Action::Removed, path))
            }
            Self::Restore { path, backup } => {
                if !dry_run {
                    fs::rename(backup, &path).map_err(Error::file("write", &path))?;
                }
                Some((Action::Restored, path))
            }
        })
    }
}
