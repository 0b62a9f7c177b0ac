//! Works out which changes an installation has to make. Other programs' files are left alone unless
//! `--replace` is given.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::error::{Error, Result};
use super::files::{self, FileState, Fingerprint, StagedFile};
use super::manifest::{Manifest, ManifestEntry};
use super::notice::{Action, Change, Notice, Report};
use super::program::{self, Program};

pub const OWNER_EXECUTE: u32 = 0o100;
/// The mode bits for owner, group and others.
const PERMISSION_BITS: u32 = 0o777;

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

    pub fn copy_of(program: &'a Program) -> Self {
        Self::Standard {
            bytes: &program.bytes,
            digest: files::digest(&program.bytes),
        }
    }

    /// Whether this is `heddle` or `heddle-cni`.
    pub fn is_program(&self) -> bool {
        matches!(self, Self::File { mode, .. } if mode & OWNER_EXECUTE != 0)
    }

    /// Whether the file at `path` has the right permissions. Only executables are checked.
    fn has_mode(&self, path: &Path) -> bool {
        let wanted = match self {
            Self::File { mode, .. } if self.is_program() => *mode,
            Self::Standard { .. } => program::MODE,
            Self::File { .. } | Self::Link(_) => return true,
        };
        // A file that cannot be examined is written again.
        path.metadata()
            .is_ok_and(|metadata| metadata.permissions().mode() & PERMISSION_BITS == wanted)
    }

    /// Whether the file at `path`, whose `state` differs from this content, belongs to Heddle and
    /// may be overwritten.
    fn owns(&self, state: &FileState, path: &Path, manifest: &Manifest) -> bool {
        let is_ours = match self {
            // Nobody edits the binary or its prefixed names, so different content means damage,
            // e.g. from a full disk.
            Self::File { .. } => self.is_program() && manifest.lists(path),
            Self::Link(target) => *target == program::NAME && manifest.lists(path),
            // A link to our binary is not another program's plugin, no matter who created it.
            Self::Standard { .. } => *state == FileState::Present(program::link()),
        };
        is_ours || manifest.installed(state, path)
    }

    /// Whether a path has this content. Files are compared byte by byte: that is much faster than a
    /// checksum, and each standard name may be a copy of the program.
    fn is_at(&self, path: &Path) -> Result<bool> {
        match self {
            Self::File { bytes, .. } | Self::Standard { bytes, .. } => {
                Ok(files::has_content(path, bytes))
            }
            Self::Link(_) => Ok(FileState::of(path)? == FileState::Present(self.fingerprint())),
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

/// One file operation of an installation.
#[derive(Debug)]
pub enum Step<'a> {
    /// Keep another program's file under its backup name.
    Backup(&'a Path),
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

    pub fn manifest_entry(&self) -> ManifestEntry {
        match self {
            Self::Backup(path) => ManifestEntry::Backup((*path).to_owned()),
            Self::Write(path, content) => {
                ManifestEntry::Installed(content.fingerprint(), (*path).to_owned())
            }
        }
    }

    /// How this step is reported.
    fn action(&self) -> (Action, PathBuf) {
        match self {
            Self::Backup(path) => (Action::Kept, (*path).to_owned()),
            Self::Write(path, Content::Link(_) | Content::Standard { .. }) => {
                (Action::Linked, (*path).to_owned())
            }
            Self::Write(path, Content::File { .. }) => (Action::Installed, (*path).to_owned()),
        }
    }

    /// Creates the file of this step under a temporary name.
    pub fn stage(&self) -> Result<StagedFile> {
        let target = self.target();
        match self {
            // A hard link leaves the original in place until the next step replaces it.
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

/// The files to install in `bin`: the binary, and two names for each plugin. `standard` is the
/// content for the standard names.
pub fn plugin_files<'a>(
    bin: &Path,
    program: &'a Program,
    standard: &Content<'a>,
) -> Vec<(PathBuf, Content<'a>)> {
    let mut files = vec![(
        bin.join(program::NAME),
        Content::file(&program.bytes, program::MODE),
    )];
    for name in &program.plugins {
        let prefixed = format!("{}{name}", program::PREFIX);
        files.push((bin.join(prefixed), Content::Link(program::NAME)));
        files.push((bin.join(name), standard.clone()));
    }
    files
}

pub fn changes(steps: &[Step]) -> Vec<Change> {
    Change::group(steps.iter().map(Step::action))
}

/// The entries needed to rebuild a lost manifest: the binary and plugin names that are already in
/// place, and their backups. Configurations are left out, since an identical one may belong to the
/// operator.
pub fn unlisted(files: &[(PathBuf, Content)], manifest: &Manifest) -> Result<Vec<ManifestEntry>> {
    let mut entries = Vec::new();
    for (path, content) in files {
        let is_data_file = matches!(content, Content::File { .. }) && !content.is_program();
        if is_data_file {
            continue;
        }
        let state = FileState::Present(content.fingerprint());
        if manifest.installed(&state, path) || !content.is_at(path)? {
            continue;
        }
        entries.push(ManifestEntry::Installed(
            content.fingerprint(),
            path.clone(),
        ));
        if FileState::of(&files::backup_path(path))? != FileState::Absent {
            entries.push(ManifestEntry::Backup(path.clone()));
        }
    }
    Ok(entries)
}

/// The steps that give the files their wanted content. Without `replace`, files of other programs
/// are skipped and reported.
///
/// # Errors
/// Fails if another program's file is in our binary's place, or a backup name is taken.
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
            // Also replace the binary if its permissions are wrong.
            if !content.has_mode(path) {
                steps.push(Step::Write(path, content));
            }
            continue;
        }
        let state = FileState::of(path)?;
        let is_foreign = state != FileState::Absent && !content.owns(&state, path, manifest);
        if is_foreign {
            // `Other` is a directory, a device or a socket, which is never replaced.
            let may_replace = replace && state != FileState::Other;
            if !may_replace {
                if content.is_program() {
                    return Err(Error::ForeignProgram(path.clone()));
                }
                skipped.push((Action::Kept, path.clone()));
                continue;
            }
            let backup = files::backup_path(path);
            // We may overwrite an earlier installation's backup, but no other file with that name.
            if FileState::of(&backup)? != FileState::Absent && !manifest.has_backup(path) {
                let path = path.clone();
                return Err(Error::BackupExists { path, backup });
            }
            steps.push(Step::Backup(path));
        }
        steps.push(Step::Write(path, content));
    }
    // All skipped files have the same action, so this groups them by directory.
    for Change { files, .. } in Change::group(skipped) {
        report(&Notice::Skipped(files));
    }
    Ok(steps)
}
