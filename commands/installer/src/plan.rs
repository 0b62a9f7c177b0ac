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
    /// An executable file with a standard name, which another program may take over.
    Standard {
        bytes: &'a [u8],
        /// The SHA-256 in hex.
        digest: String,
    },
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

    /// Whether this is `heddle` or `heddle-cni`.
    pub fn is_program(&self) -> bool {
        matches!(self, Self::File { mode, .. } if mode & 0o100 != 0)
    }

    fn has_mode(&self, path: &Path) -> bool {
        let mode = match self {
            Self::File { mode, .. } if self.is_program() => *mode,
            Self::Standard { .. } => program::MODE,
            Self::File { .. } | Self::Link(_) => return true,
        };
        let metadata = path.metadata();
        metadata.is_ok_and(|metadata| metadata.permissions().mode() & 0o777 == mode)
    }

    /// Whether a file with another content is ours all the same.
    fn owns(&self, state: &State, path: &Path, manifest: &Manifest) -> bool {
        let is_ours = match self {
            // Nobody edits the program or its prefixed names, so another content is damage, for example by a full disk.
            Self::File { .. } => self.is_program() && manifest.lists(path),
            Self::Link(target) => *target == program::NAME && manifest.lists(path),
            // Releases before 0.3.0 installed links, and their manifest may be lost.
            Self::Standard { .. } => *state == State::Present(program::link()),
        };
        is_ours || manifest.installed(state, path)
    }

    /// Whether a path has this content. A comparison is much faster than a checksum, and each standard name may be a copy of the program.
    fn is_at(&self, path: &Path) -> Result<bool> {
        match self {
            Self::File { bytes, .. } | Self::Standard { bytes, .. } => {
                Ok(files::has_content(path, bytes))
            }
            Self::Link(_) => Ok(State::of(path)? == State::Present(self.fingerprint())),
        }
    }

    fn fingerprint(&self) -> Fingerprint {
        match self {
            Self::File { digest, .. } | Self::Standard { digest, .. } => {
                Fingerprint::File(digest.clone())
            }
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
            Self::Write(path, Content::Link(_) | Content::Standard { .. }) => {
                (Action::Linked, (*path).to_owned())
            }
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
            Self::Write(_, Content::Standard { bytes, .. }) => {
                StagedFile::file(&target, bytes, program::MODE)
            }
        }
    }
}

/// The program and two names for each plugin, in the directory `bin`. Without a `launcher`, the standard names are copies of the program.
pub fn plugin_files<'a>(
    bin: &Path,
    program: &'a Program,
    launcher: Option<&'a str>,
) -> Vec<(PathBuf, Content<'a>)> {
    let mut files = vec![(
        bin.join(program::NAME),
        Content::file(&program.bytes, program::MODE),
    )];
    let bytes = launcher.map_or(&program.bytes[..], str::as_bytes);
    let standard = Content::Standard {
        bytes,
        digest: files::digest(bytes),
    };
    for name in &program.plugins {
        let prefixed = format!("{}{name}", program::PREFIX);
        files.push((bin.join(prefixed), Content::Link(program::NAME)));
        files.push((bin.join(name), standard.clone()));
    }
    files
}

/// The changes of all steps.
pub fn changes(steps: &[Step]) -> Vec<Change> {
    Change::group(steps.iter().map(Step::action))
}

/// The manifest entries of the program and of its other names that are missing in the manifest, because it was lost. Configurations
/// with the same content may belong to the operator.
pub fn unlisted(files: &[(PathBuf, Content)], manifest: &Manifest) -> Result<Vec<Entry>> {
    let mut entries = Vec::new();
    let programs = files
        .iter()
        .filter(|(_, content)| content.is_program() || !matches!(content, Content::File { .. }));
    for (path, content) in programs {
        let state = State::Present(content.fingerprint());
        if manifest.installed(&state, path) || !content.is_at(path)? {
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
        if content.is_at(path)? {
            // The program is also replaced if it has lost the right to execute it.
            if !content.has_mode(path) {
                steps.push(Step::Write(path, content));
            }
            continue;
        }
        let state = State::of(path)?;
        if state != State::Absent && !content.owns(&state, path, manifest) {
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
