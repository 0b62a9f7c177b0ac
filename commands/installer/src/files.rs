//! The state of files, and their atomic creation.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use rand::TryRng;
use rand::rngs::SysRng;
use sha2::{Digest, Sha256};

use super::error::{Error, Result};

/// What exists at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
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

impl State {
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

/// Whether a path is a regular file with these bytes. False if it cannot be read.
pub fn has_content(path: &Path, bytes: &[u8]) -> bool {
    let metadata = path.symlink_metadata();
    let may_be_equal = metadata.is_ok_and(|it| it.is_file() && it.len() == bytes.len() as u64);
    may_be_equal && fs::read(path).is_ok_and(|content| content == bytes)
}

/// The SHA-256 in hex.
pub fn digest(bytes: &[u8]) -> String {
    hex(&Sha256::digest(bytes))
}

fn file_digest(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let mut digest = Sha256::new();
    let mut buffer = vec![0; 1 << 16];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hex(&digest.finalize())),
            read => digest.update(&buffer[..read]),
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Whether two paths are hard links to the same file.
pub fn is_same(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| {
        let metadata = path.symlink_metadata();
        metadata.map(|metadata| (metadata.dev(), metadata.ino()))
    };
    matches!((identity(one), identity(other)), (Ok(one), Ok(other)) if one == other)
}

/// A complete file under a temporary name, which is removed when this is dropped.
#[derive(Debug)]
pub struct StagedFile {
    path: PathBuf,
    temporary: PathBuf,
}

impl StagedFile {
    /// A file that is written to disk with its mode.
    pub fn file(path: &Path, bytes: &[u8], mode: u32) -> Result<Self> {
        Self::new(path, |temporary| {
            // The content may be a secret.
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

    fn new(path: &Path, create: impl FnOnce(&Path) -> io::Result<()>) -> Result<Self> {
        let number = SysRng.try_next_u64();
        let number = number.map_err(|error| Error::file("write", path)(io::Error::other(error)))?;
        // Constructed before the file exists, so that an incomplete file is removed, too.
        let staged = Self {
            path: path.to_owned(),
            temporary: path.with_file_name(format!("{}{number}", temporary_prefix(path))),
        };
        create(&staged.temporary).map_err(Error::file("write", path))?;
        Ok(staged)
    }

    /// Renames the file to its final name. rename(2) does nothing if both names are hard links to the same file; then the drop
    /// removes the temporary name.
    pub fn publish(self) -> Result<()> {
        fs::rename(&self.temporary, &self.path).map_err(Error::file("write", &self.path))
    }

    /// Gives the file its final name, unless another program has just created a file with that name.
    pub fn publish_if_absent(self) -> Result<()> {
        match fs::hard_link(&self.temporary, &self.path) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                Err(Error::file("write", &self.path)(error))
            }
            _ => Ok(()),
        }
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        fs::remove_file(&self.temporary).ok();
    }
}

/// Temporary names consist of this prefix and digits. Runtimes do not take them for configurations.
fn temporary_prefix(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    format!(".{}.heddle-", name.to_string_lossy())
}

/// Removes the temporary files for a path that a killed installation left.
pub fn remove_temporary(path: &Path) {
    let prefix = temporary_prefix(path);
    let siblings = path.parent().map(fs::read_dir).into_iter().flatten();
    for sibling in siblings.flatten().flatten() {
        let name = sibling.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix(&prefix));
        if number.is_some_and(|number| number.starts_with(|first: char| first.is_ascii_digit())) {
            fs::remove_file(sibling.path()).ok();
        }
    }
}

/// Writes the names in a directory to disk.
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
    match DirBuilder::new().create(dir) {
        Ok(()) => created.push(dir.to_owned()),
        Err(error) if error.kind() == ErrorKind::AlreadyExists && dir.is_dir() => return Ok(()),
        Err(error) => return Err(Error::file("create", dir)(error)),
    }
    fs::set_permissions(dir, Permissions::from_mode(0o755)).map_err(Error::file("create", dir))
}

/// Removes those of the directories that are empty, children first.
pub fn remove_empty_dirs(dirs: impl IntoIterator<Item = PathBuf>) {
    let mut dirs: Vec<_> = dirs.into_iter().collect();
    dirs.sort();
    for dir in dirs.iter().rev() {
        fs::remove_dir(dir).ok();
    }
}

/// Removes a file. It is no error if it does not exist.
pub fn remove(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if !is_absent(&error) => Err(Error::file("remove", path)(error)),
        _ => Ok(()),
    }
}

/// The name of another program's file while ours has its name.
pub fn backup_path(path: &Path) -> PathBuf {
    let mut backup = path.as_os_str().to_owned();
    backup.push(".before-heddle");
    backup.into()
}
