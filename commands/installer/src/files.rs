//! Inspects files, and creates them atomically.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use rand::TryRng;
use rand::rngs::SysRng;
use ring::digest::{Context, SHA256};

use super::error::{Error, Result};

const READ_BUFFER_BYTES: usize = 64 * 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileState {
    Absent,
    Present(Fingerprint),
    /// A directory, a device or a socket.
    Other,
}

/// Identifies the content of a file or symbolic link.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fingerprint {
    /// The SHA-256 of a file in hex.
    File(String),
    /// The target of a symbolic link.
    Link(String),
}

impl FileState {
    /// Reads what is at a path, without following a symbolic link.
    pub fn of(path: &Path) -> Result<Self> {
        let failed = |error| Error::file("read", path)(error);
        let kind = match path.symlink_metadata() {
            Ok(metadata) => metadata.file_type(),
            Err(error) if is_absent(&error) => return Ok(Self::Absent),
            Err(error) => return Err(failed(error)),
        };
        Ok(if kind.is_symlink() {
            let target = fs::read_link(path).map_err(failed)?;
            Self::Present(Fingerprint::Link(target.to_string_lossy().into_owned()))
        } else if kind.is_file() {
            Self::Present(Fingerprint::File(file_digest(path).map_err(failed)?))
        } else {
            Self::Other
        })
    }
}

/// Whether `path` is a regular file containing `bytes`. False if it can't be read; use
/// [`FileState::of`] to get the error.
pub fn has_content(path: &Path, bytes: &[u8]) -> bool {
    let Ok(metadata) = path.symlink_metadata() else {
        return false;
    };
    if !metadata.is_file() || metadata.len() != bytes.len() as u64 {
        return false;
    }
    fs::read(path).is_ok_and(|content| content == bytes)
}

/// The content of a file; empty if the file does not exist.
pub fn read_text(file: &Path) -> Result<String> {
    match cni::files::read_text(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        text => text.map_err(Error::file("read", file)),
    }
}

/// The SHA-256 in hex, as `sha256sum` prints it. We use ring for speed: unlike our build of `sha2`,
/// it uses the CPU's SHA instructions.
pub fn digest(bytes: &[u8]) -> String {
    hex::encode(ring::digest::digest(&SHA256, bytes))
}

/// Like [`digest`], for the content of a file.
pub fn file_digest(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let mut digest = Context::new(&SHA256);
    let mut buffer = vec![0; READ_BUFFER_BYTES];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hex::encode(digest.finish())),
            read => digest.update(&buffer[..read]),
        }
    }
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Whether two paths are hard links to the same file. False if one of them does not exist or cannot
/// be examined.
pub fn is_same(one: &Path, other: &Path) -> bool {
    match (one.symlink_metadata(), other.symlink_metadata()) {
        (Ok(one), Ok(other)) => is_same_inode(&one, &other),
        _ => false,
    }
}

/// Like [`is_same`], but follows symbolic links.
pub fn is_same_file(one: &Path, other: &Path) -> bool {
    matches!((one.metadata(), other.metadata()), (Ok(one), Ok(other)) if is_same_inode(&one, &other))
}

pub fn is_same_inode(one: &fs::Metadata, other: &fs::Metadata) -> bool {
    one.dev() == other.dev() && one.ino() == other.ino()
}

/// A complete file under a temporary name, which is removed when this is dropped.
#[derive(Debug)]
pub struct StagedFile {
    path: PathBuf,
    temporary: PathBuf,
}

impl StagedFile {
    /// Stages a regular file with the given mode, and syncs it to disk.
    pub fn file(path: &Path, bytes: &[u8], mode: u32) -> Result<Self> {
        Self::new(path, |temporary| {
            // The content may be secret, so keep the file private until its final mode is set.
            let mut options = File::options();
            let mut file = options
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(temporary)?;
            file.write_all(bytes)?;
            file.set_permissions(Permissions::from_mode(mode))?;
            file.sync_all()
        })
    }

    pub fn symlink(path: &Path, target: &str) -> Result<Self> {
        Self::new(path, |temporary| symlink(target, temporary))
    }

    pub fn hard_link(path: &Path, original: &Path) -> Result<Self> {
        Self::new(path, |temporary| fs::hard_link(original, temporary))
    }

    /// Picks a random temporary name next to `path`, and calls `create` to create the file there.
    fn new(path: &Path, create: impl FnOnce(&Path) -> io::Result<()>) -> Result<Self> {
        let number = SysRng
            .try_next_u64()
            .map_err(|error| Error::file("write", path)(io::Error::other(error)))?;
        // Constructed before the file exists, so that an incomplete file is removed, too.
        let staged = Self {
            path: path.to_owned(),
            temporary: path.with_file_name(format!("{}{number}", temporary_prefix(path))),
        };
        create(&staged.temporary).map_err(Error::file("write", path))?;
        Ok(staged)
    }

    /// Renames the file to its final name. If both names are hard links to the same file, rename(2)
    /// does nothing, and `drop` removes the temporary name.
    pub fn publish(self) -> Result<()> {
        fs::rename(&self.temporary, &self.path).map_err(Error::file("write", &self.path))
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        // After `publish`, the name is usually gone. `remove_temporary` cleans up any leftovers.
        let _ = fs::remove_file(&self.temporary);
    }
}

/// Temporary names are this prefix plus digits, so runtimes don't mistake them for configurations.
fn temporary_prefix(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    format!(".{}.heddle-", name.to_string_lossy())
}

/// Removes the temporary files that a killed installation left behind for `path`.
///
/// Errors are ignored. A leftover only wastes space: nothing reads it, and new temporary files get
/// different names.
pub fn remove_temporary(path: &Path) {
    let Some(Ok(siblings)) = path.parent().map(fs::read_dir) else {
        return;
    };
    let prefix = temporary_prefix(path);
    for sibling in siblings.flatten() {
        let name = sibling.file_name();
        let suffix = name.to_str().and_then(|name| name.strip_prefix(&prefix));
        let is_temporary =
            suffix.is_some_and(|suffix| suffix.starts_with(|first: char| first.is_ascii_digit()));
        if is_temporary {
            let _ = fs::remove_file(sibling.path());
        }
    }
}

/// Syncs a directory's entries to disk.
pub fn sync_dir(dir: &Path) -> Result<()> {
    let synced = File::open(dir).and_then(|dir| dir.sync_all());
    synced.map_err(Error::file("write", dir))
}

/// Creates a directory and its parents, and appends the new ones to `created`, parents first.
pub fn create_dir(dir: &Path, created: &mut Vec<PathBuf>) -> Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    if let Some(parent) = dir.parent() {
        create_dir(parent, created)?;
    }
    match fs::create_dir(dir) {
        Ok(()) => created.push(dir.to_owned()),
        Err(error) if error.kind() == ErrorKind::AlreadyExists && dir.is_dir() => return Ok(()),
        Err(error) => return Err(Error::file("create", dir)(error)),
    }
    fs::set_permissions(dir, Permissions::from_mode(0o755)).map_err(Error::file("create", dir))
}

/// Removes the directories among `dirs` that are empty, children first.
pub fn remove_empty_dirs(dirs: impl IntoIterator<Item = PathBuf>) {
    let mut dirs: Vec<_> = dirs.into_iter().collect();
    dirs.sort();
    for dir in dirs.iter().rev() {
        // This fails if the directory is in use or already gone. A leftover empty one is harmless.
        let _ = fs::remove_dir(dir);
    }
}

/// Removes a file, if it exists.
pub fn remove(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if !is_absent(&error) => Err(Error::file("remove", path)(error)),
        _ => Ok(()),
    }
}

/// Where another program's file is kept while ours takes its place.
pub fn backup_path(path: &Path) -> PathBuf {
    let mut backup = path.as_os_str().to_owned();
    backup.push(".before-heddle");
    backup.into()
}
