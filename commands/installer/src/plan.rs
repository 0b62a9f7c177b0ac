//! The changes that an installation has to make. Files of other programs are not changed, except with `--replace`.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::error::{Error, Result};
use super::files::{self, Fingerprint, StagedFile, State};
use super::manifest::{Entry, Manifest};
use super::notice::{Action, Change, Notice, Report};
use super::program::{self, Program};

/// The content of a path after the installation.
#[derive(Clone, Debug)]
pub enum Content<'a> {
    File {
        bytes: &'a [u8],
        /// The SHA-256 in hex.
        digest: String,
        mode: u32,
    },
    /// A symbolic link to this target.
    Link(&'static str),
}

impl<'a> Content<'a> {
    pub fn file(bytes: &'a [u8], mode: u32) -> Self {
        let digest = files::digest(bytes);
        Self::File {
            bytes,
            digest,
            mode,
        }
    }

    /// Whether this is an executable file.
    pub fn is_program(&self) -> bool {
        matches!(self, Self::File { mode, .. } if mode & 0o100 != 0)
    }

    fn has_mode(&self, path: &Path) -> bool {
        let Self::File { mode, .. } = self else {
            return true;
        };
        let metadata = path.metadata();
        metadata.is_ok_and(|metadata| metadata.permissions().mode() & 0o777 == *mode)
    }

    fn fingerprint(&self) -> Fingerprint {
        match self {
            Self::File { digest, .. } => Fingerprint::File(digest.clone()),
            Self::Link(target) => Fingerprint::Link((*target).to_owned()),
        }
    }
}

#[derive(Debug)]
pub enum Step<'a> {
    /// Another program's file gets the name of its backup.
    Backup(&'a Path),
    /// The path gets its new content.
    Write(&'a Path, &'a Content<'a>),
}

impl Step<'_> {
    /// The path that this step creates or replaces.
    pub fn target(&self) -> PathBuf {
        match self {
            Self::Backup(path) => files::backup_path(path),
            Self::Write(path, _) => (*path).to_owned(),
        }
    }

    pub fn manifest_entry(&self) -> Entry {
        match self {
            Self::Backup(path) => Entry::Backup((*path).to_owned()),
            Self::Write(path, content) => {
                Entry::Installed(content.fingerprint(), (*path).to_owned())
            }
        }
    }

    fn action(&self) -> (Action, PathBuf) {
        match self {
            Self::Backup(path) => (Action::Kept, (*path).to_owned()),
            Self::Write(path, Content::Link(_)) => (Action::Linked, (*path).to_owned()),
            Self::Write(path, Content::File { .. }) => (Action::Installed, (*path).to_owned()),
        }
    }

    pub fn stage(&self) -> Result<StagedFile> {
        let target = self.target();
        match self {
            Self::Backup(path) => StagedFile::hard_link(&target, path),
            Self::Write(_, Content::Link(to)) => StagedFile::symlink(&target, to),
            Self::Write(_, Content::File { bytes, mode, .. }) => {
                StagedFile::file(&target, bytes, *mode)
            }
        }
    }
}

/// The program and two links for each plugin, in the directory `bin`.
pub fn plugin_files<'a>(bin: &Path, program: &'a Program) -> Vec<(PathBuf, Content<'a>)> {
    let mut files = vec![(
        bin.join(program::NAME),
        Content::file(&program.bytes, 0o755),
    )];
    for name in &program.plugins {
        for name in [format!("heddle-{name}"), name.clone()] {
            files.push((bin.join(name), Content::Link(program::NAME)));
        }
    }
    files
}

/// The changes of all steps.
pub fn changes(steps: &[Step]) -> Vec<Change> {
    Change::group(steps.iter().map(Step::action))
}

/// The manifest entries of the program and of links to it that are missing in the manifest, because it was lost. Configurations
/// with the same content may belong to the operator.
pub fn unlisted(files: &[(PathBuf, Content)], manifest: &Manifest) -> Result<Vec<Entry>> {
    let mut entries = Vec::new();
    let programs = files
        .iter()
        .filter(|(_, content)| content.is_program() || matches!(content, Content::Link(_)));
    for (path, content) in programs {
        let state = State::Present(content.fingerprint());
        if manifest.installed(&state, path) || State::of(path)? != state {
            continue;
        }
        entries.push(Entry::Installed(content.fingerprint(), path.clone()));
        if State::of(&files::backup_path(path))? != State::Absent {
            entries.push(Entry::Backup(path.clone()));
        }
    }
    Ok(entries)
}

/// Compares the files with their wanted content. Without `replace`, files of other programs are skipped and reported.
///
/// # Errors
/// If another program's file has the name of our program, or the name of a backup is in use.
pub fn plan<'a>(
    files: &'a [(PathBuf, Content<'a>)],
    manifest: &Manifest,
    replace: bool,
    report: Report,
) -> Result<Vec<Step<'a>>> {
    let mut steps = Vec::new();
    let mut skipped = Vec::new();
    for (path, content) in files {
        let state = State::of(path)?;
        if state == State::Present(content.fingerprint()) {
            // The program is also replaced if it has lost the right to execute it.
            if content.is_program() && !content.has_mode(path) {
                steps.push(Step::Write(path, content));
            }
            continue;
        }
        // Nobody edits the program, so a different content of an installed one is damage, for example by a full disk.
        let is_damaged = content.is_program() && manifest.lists(path);
        if state != State::Absent && !is_damaged && !manifest.installed(&state, path) {
            if !replace || state == State::Other {
                if content.is_program() {
                    return Err(Error::ForeignProgram(path.clone()));
                }
                skipped.push((Action::Kept, path.clone()));
                continue;
            }
            let backup = files::backup_path(path);
            if State::of(&backup)? != State::Absent && !manifest.has_backup(path) {
                let path = path.clone();
                return Err(Error::BackupExists { path, backup });
            }
            steps.push(Step::Backup(path));
        }
        steps.push(Step::Write(path, content));
    }
    for Change { files, .. } in Change::group(skipped) {
        report(&Notice::Skipped(files));
    }
    Ok(steps)
}
