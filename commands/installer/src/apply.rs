//! Applies a plan, and rolls it back after an error.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::error::Result;
use super::files;
use super::lock::DirectoryLock;
use super::manifest::{Manifest, ManifestEntry};
use super::notice::{Notice, Report};
use super::options::Options;
use super::plan::{Content, Step, changes, plan, unlisted};
use super::remove;
use super::runtimes::Directories;
use super::signals::BlockedSignals;
use super::version::version_of;

/// What an installation changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Unchanged,
    Updated,
    /// The first installation: the directory had no manifest.
    New,
}

/// Installs the files for one runtime, or for the daemon, and checks that the first executable
/// among them runs.
///
/// On error, a new installation is removed. An existing one keeps the files that weren't updated
/// yet.
pub fn install(
    directories: &Directories,
    files: &[(PathBuf, Content)],
    options: &Options,
    report: Report,
) -> Result<Outcome> {
    if options.dry_run {
        let manifest = Manifest::read(&directories.bin)?;
        let steps = plan(files, &manifest, options.replace, report)?;
        for change in changes(&steps) {
            report(&Notice::Planned(change));
        }
        if steps.is_empty() {
            report_unchanged(directories, report);
        }
        // A dry run changes nothing, whatever it has planned.
        return Ok(Outcome::Unchanged);
    }
    let mut installation = Installation {
        signals: BlockedSignals::new(),
        lock: None,
        created_dirs: Vec::new(),
        is_first: false,
    };
    let result = installation.run(directories, files, options, report);
    if result.is_err() {
        installation.roll_back(&directories.bin);
    }
    result
}

fn report_unchanged(directories: &Directories, report: Report) {
    report(&Notice::Unchanged(
        directories.bin.clone(),
        directories.conf.clone(),
    ));
}

fn program_path<'a>(files: &'a [(PathBuf, Content)]) -> Option<&'a Path> {
    let (path, _) = files.iter().find(|(_, content)| content.is_program())?;
    Some(path)
}

/// Fails if the installed binary does not run, e.g. because its file system is mounted `noexec`.
fn verify_program(files: &[(PathBuf, Content)]) -> Result<()> {
    if let Some(program) = program_path(files) {
        version_of(program)?;
    }
    Ok(())
}

/// Whether installing would leave both the files and the manifest unchanged.
fn is_up_to_date(bin: &Path, files: &[(PathBuf, Content)], options: &Options) -> Result<bool> {
    let manifest = Manifest::read(bin)?;
    // Stay quiet here: the installation plans again and reports the skipped files then.
    let steps = plan(files, &manifest, options.replace, &mut |_notice| ())?;
    Ok(steps.is_empty() && unlisted(files, &manifest)?.is_empty())
}

fn complete_manifest(manifest: &mut Manifest, unlisted: Vec<ManifestEntry>) -> Result<()> {
    if unlisted.is_empty() {
        return Ok(());
    }
    manifest.extend(unlisted);
    match manifest.write() {
        // On a read-only file system, the files are part of the OS image.
        Err(error) if error.is_read_only() => Ok(()),
        result => result,
    }
}

/// An installation in progress, with what its rollback needs to know.
struct Installation {
    /// Held during the rollback, which could otherwise remove the next installation's files. This
    /// is the first field so that it's released before a pending signal kills the process.
    lock: Option<DirectoryLock>,
    signals: BlockedSignals,
    created_dirs: Vec<PathBuf>,
    /// Whether this is the first installation, whose rollback removes the manifest and all listed
    /// files.
    is_first: bool,
}

impl Installation {
    /// Locks the directory, plans the changes, records them in the manifest, and makes them.
    fn run(
        &mut self,
        directories: &Directories,
        files: &[(PathBuf, Content)],
        options: &Options,
        report: Report,
    ) -> Result<Outcome> {
        let bin = &directories.bin;
        // Don't lock if nothing changes: creating the lock file would update the directory's mtime.
        if !is_up_to_date(bin, files, options)? {
            self.lock = Some(self.take_lock(bin)?);
        }
        // Another installation may have changed the directory before this one got the lock.
        let mut manifest = Manifest::read(bin)?;
        let steps = plan(files, &manifest, options.replace, report)?;
        let unlisted = unlisted(files, &manifest)?;
        if steps.is_empty() {
            complete_manifest(&mut manifest, unlisted)?;
            verify_program(files)?;
            report_unchanged(directories, report);
            return Ok(Outcome::Unchanged);
        }
        self.signals.check()?;

        let outcome = if manifest.was_found() {
            Outcome::Updated
        } else {
            Outcome::New
        };

        // The manifest is written before the files, so that it lists them even if the installation
        // is killed.
        files::remove_temporary(manifest.path());
        for dir in files.iter().filter_map(|(path, _)| path.parent()) {
            if directories.conf.as_deref() != Some(dir) {
                files::create_dir(dir, &mut self.created_dirs)?;
            }
        }
        manifest.extend(self.created_dirs.iter().cloned().map(ManifestEntry::Dir));
        manifest.extend(steps.iter().map(Step::manifest_entry));
        manifest.extend(unlisted);
        manifest.write()?;
        // An installation that lost its manifest still works, so a rollback must not remove it.
        let has_program = program_path(files).is_some_and(Path::exists);
        self.is_first = outcome == Outcome::New && !has_program;
        files::sync_dir(bin)?;

        // Leave the configuration directory out of the manifest: runtimes watch it, so uninstalling
        // must not remove it.
        if let Some(conf) = &directories.conf {
            files::create_dir(conf, &mut self.created_dirs)?;
        }
        self.apply(&steps)?;
        verify_program(files)?;
        for change in changes(&steps) {
            report(&Notice::Done(change));
        }
        Ok(outcome)
    }

    /// Creates the directory if necessary, and locks it. Tries again if another process removes it
    /// in between.
    fn take_lock(&mut self, bin: &Path) -> Result<DirectoryLock> {
        loop {
            files::create_dir(bin, &mut self.created_dirs)?;
            if let Some(lock) = DirectoryLock::new(bin, &self.signals)? {
                return Ok(lock);
            }
        }
    }

    /// Carries out the steps. All files are staged before the first one gets its final name.
    fn apply(&self, steps: &[Step]) -> Result<()> {
        let mut staged = Vec::new();
        for step in steps {
            self.signals.check()?;
            files::remove_temporary(&step.target());
            staged.push(step.stage()?);
        }
        for file in staged {
            self.signals.check()?;
            file.publish()?;
        }
        let targets: Vec<_> = steps.iter().map(Step::target).collect();
        let dirs: BTreeSet<_> = targets.iter().filter_map(|path| path.parent()).collect();
        dirs.into_iter().try_for_each(files::sync_dir)?;
        self.signals.check()
    }

    /// Removes the files of a first installation, and the created directories that are empty.
    /// Reports nothing, since the changes were not reported either.
    fn roll_back(&mut self, bin: &Path) {
        if self.is_first {
            let dry_run = false;
            // The caller returns the error that caused the rollback. If this removal fails too, the
            // manifest remains, and `--uninstall` can finish it.
            let _ = remove::remove_files(bin, dry_run, &mut |_notice| ());
        }
        // The lock file would keep its directory from being removed.
        self.lock = None;
        files::remove_empty_dirs(self.created_dirs.drain(..));
    }
}
