//! Applies a plan, and rolls it back after an error.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::error::Result;
use super::files;
use super::lock::DirectoryLock;
use super::manifest::{Entry, Manifest};
use super::notice::{Notice, Report};
use super::options::Options;
use super::plan::{Content, Step, changes, plan, unlisted};
use super::program;
use super::remove;
use super::runtimes::Directories;
use super::signals::BlockedSignals;

/// What an installation changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Unchanged,
    Updated,
    /// There was no manifest.
    New,
}

/// Installs files for one runtime, or those of the daemon. The first executable one must run afterwards. After an error, a previous installation remains as it was, as far as it was not yet updated, and
/// a new one is removed.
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
        report_unchanged(directories, &steps, report);
        return Ok(Outcome::Unchanged);
    }
    let mut installation = Installation {
        signals: BlockedSignals::new(),
        created_dirs: Vec::new(),
        is_first: false,
    };
    let result = installation.run(directories, files, options, report);
    if result.is_err() {
        installation.roll_back(&directories.bin);
    }
    result
}

fn report_unchanged(directories: &Directories, steps: &[Step], report: Report) {
    if steps.is_empty() {
        let Directories { bin, conf, .. } = directories.clone();
        report(&Notice::Unchanged(bin, conf));
    }
}

fn verify(files: &[(PathBuf, Content)]) -> Result<()> {
    let program = files.iter().find(|(_, content)| content.is_program());
    program.map_or(Ok(()), |(path, _)| program::verify(path))
}

struct Installation {
    signals: BlockedSignals,
    created_dirs: Vec<PathBuf>,
    /// Whether the manifest did not exist before.
    is_first: bool,
}

impl Installation {
    fn run(
        &mut self,
        directories: &Directories,
        files: &[(PathBuf, Content)],
        options: &Options,
        report: Report,
    ) -> Result<Outcome> {
        let bin = &directories.bin;
        let manifest = Manifest::read(bin)?;
        let is_unchanged = plan(files, &manifest, options.replace, &mut |_| ())?.is_empty()
            && unlisted(files, &manifest)?.is_empty();
        // The lock file would change the directory's time of modification.
        let _lock = match is_unchanged {
            true => None,
            false => Some(self.lock(bin)?),
        };
        let mut manifest = Manifest::read(bin)?;
        let steps = plan(files, &manifest, options.replace, report)?;
        let unlisted = unlisted(files, &manifest)?;
        if steps.is_empty() {
            if !unlisted.is_empty() {
                manifest.extend(unlisted);
                // On a read-only file system, the files belong to the image of the system.
                match manifest.write() {
                    Err(error) if error.is_read_only() => {}
                    result => result?,
                }
            }
            verify(files)?;
            report_unchanged(directories, &steps, report);
            return Ok(Outcome::Unchanged);
        }
        self.signals.check()?;
        files::remove_temporary(manifest.path());
        // A removal keeps the directory for configurations, which runtimes watch.
        let dirs = files.iter().filter_map(|(path, _)| path.parent());
        for dir in dirs.filter(|dir| directories.conf.as_deref() != Some(dir)) {
            files::create_dir(dir, &mut self.created_dirs)?;
        }
        manifest.extend(self.created_dirs.iter().cloned().map(Entry::Dir));
        manifest.extend(steps.iter().map(Step::manifest_entry).chain(unlisted));
        manifest.write()?;
        self.is_first = !manifest.exists();
        files::sync_dir(bin)?;
        if let Some(conf) = &directories.conf {
            files::create_dir(conf, &mut self.created_dirs)?;
        }
        self.apply(&steps)?;
        verify(files)?;
        for change in changes(&steps) {
            report(&Notice::Done(change));
        }
        Ok(match self.is_first {
            true => Outcome::New,
            false => Outcome::Updated,
        })
    }

    /// Creates the directory if necessary, and locks it.
    fn lock(&mut self, bin: &Path) -> Result<DirectoryLock> {
        loop {
            files::create_dir(bin, &mut self.created_dirs)?;
            if let Some(lock) = DirectoryLock::new(bin, &self.signals)? {
                return Ok(lock);
            }
        }
    }

    /// Stages all files before it renames the first one.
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

    /// Reports nothing, since the changes were not reported either.
    fn roll_back(&mut self, bin: &Path) {
        if self.is_first {
            remove::remove_files(bin, false, &mut |_| ()).ok();
        }
        files::remove_empty_dirs(self.created_dirs.drain(..));
    }
}
