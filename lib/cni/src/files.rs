//! Safe file access for root, in directories where other users may have planted symbolic links and
//! at paths taken from a configuration.

mod aside;
mod json;
mod lock;
mod read;
mod removal;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;

pub use self::aside::set_aside;
pub use self::json::{JsonError, read_json};
pub use self::lock::{LockMode, lock};
pub use self::read::{
    Limit, read, read_own, read_stream, read_text, read_text_up_to, read_up_to,
    reject_byte_order_mark,
};
pub use self::removal::{belongs_to_leases, remove_own};

/// The permission bits for "others".
const OTHER_USERS: u32 = 0o007;

/// What a replaced file may contain after a power failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The old content, the new content, or nothing. For files that are rewritten after a reboot.
    None,
    /// The new content, once [`replace`] has returned. Syncs both the file and its directory.
    Fsync,
}

/// Replaces the content of `path` atomically: readers see either the old content or the new one.
///
/// The content is written to a temporary file in the same directory, which is then renamed. The
/// temporary name starts with a dot and ends in `.tmp`, so that no container runtime reads it
/// as a configuration. The directory must exist. `mode` is subject to the umask. Only one process
/// at a time may replace a given path.
///
/// # Errors
/// If the temporary file cannot be written or renamed; `path` is unchanged unless the last
/// `fsync(2)` failed.
pub fn replace(path: &Path, content: &[u8], mode: u32, durability: Durability) -> io::Result<()> {
    replace_with(path, mode, durability, |file| file.write_all(content))
}

/// Like [`replace`], but calls `write` to fill the temporary file, so the content doesn't have to
/// be held in memory.
///
/// # Errors
/// Same as [`replace`], plus any error from `write`.
pub fn replace_with(
    path: &Path,
    mode: u32,
    durability: Durability,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let temporary = temporary(path);
    let replaced =
        write_new(&temporary, mode, durability, write).and_then(|()| fs::rename(&temporary, path));
    if let Err(error) = replaced {
        // Report the original error. If the temporary file is left behind, the next replacement
        // removes it.
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    if durability == Durability::Fsync
        && let Some(directory) = path.parent()
    {
        File::open(directory)?.sync_all()?;
    }
    Ok(())
}

fn write_new(
    path: &Path,
    mode: u32,
    durability: Durability,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let mut file = create(path, mode)?;
    write(&mut file)?;
    if durability == Durability::Fsync {
        file.sync_all()?;
    }
    Ok(())
}

/// Returns the file's metadata, or an error if it is a directory or a special file.
fn require_regular(file: &File) -> io::Result<fs::Metadata> {
    let metadata = file.metadata()?;
    if metadata.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    if !metadata.is_file() {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "it is not a regular file",
        ));
    }
    Ok(metadata)
}

/// Opens a file for `flock(2)`; creates it with `mode` if it does not exist. The directory must
/// exist.
///
/// Any process that can open a file can lock it, even without write permission. So if an existing
/// file grants other users more than `mode` does, its permissions are reset to `mode`.
///
/// # Errors
/// If the file cannot be opened, or is not a regular file.
pub fn open_lock(path: &Path, mode: u32) -> io::Result<File> {
    // `O_NONBLOCK` keeps a FIFO at this path from blocking the call, and `O_NOFOLLOW` rejects a
    // symbolic link.
    let mut read_only = OpenOptions::new();
    read_only
        .read(true)
        .mode(mode)
        .custom_flags((OFlag::O_NONBLOCK | OFlag::O_NOFOLLOW).bits());
    let mut writable = read_only.clone();
    writable.write(true).create(true).truncate(false);
    let file = match writable.open(path) {
        // Locks also work on a read-only file system.
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => read_only.open(path)?,
        opened => opened?,
    };
    let metadata = require_regular(&file)?;
    let excess_permissions = metadata.mode() & OTHER_USERS & !mode;
    // Skip hard links, or we would change another file's mode.
    if metadata.nlink() == 1 && excess_permissions != 0 {
        file.set_permissions(fs::Permissions::from_mode(mode))?;
    }
    Ok(file)
}

/// Removes `path` and the temporary file of an interrupted [`replace`]. It is not an error if they
/// do not exist.
///
/// # Errors
/// If one of them exists and cannot be removed.
pub fn remove(path: &Path) -> io::Result<()> {
    for path in [&temporary(path), path] {
        match fs::remove_file(path) {
            Err(error) if !is_missing(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Whether `error` means that the file does not exist: it or one of its parent directories is
/// missing, or its name is longer than the file system allows.
pub fn is_missing(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory | io::ErrorKind::InvalidFilename
    )
}

/// The path `.NAME.tmp` next to `path`, where the new content is written first.
fn temporary(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.tmp"))
}

/// Creates a file; an existing one is removed first. `O_EXCL` does not follow symbolic links
/// (open(2)).
///
/// # Errors
/// If the file cannot be created, or if another process creates it at the same time.
pub fn create(path: &Path, mode: u32) -> io::Result<File> {
    let create = || {
        OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(path)
    };
    match create() {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            fs::remove_file(path)?;
            create()
        }
        created => created,
    }
}

/// Rejects a directory whose path contains a symbolic link created by another user. Links owned by
/// root or by our own user are accepted. The directory doesn't have to exist.
///
/// # Errors
/// `PermissionDenied`, with the path of the link and its owner.
pub fn reject_foreign_links(directory: &Path) -> io::Result<()> {
    for path in directory.ancestors() {
        // A missing path component isn't a link, and one that we can't stat can't be followed
        // either.
        let Ok(metadata) = path.symlink_metadata() else {
            continue;
        };
        let belongs_to_root = metadata.uid() == 0;
        if !metadata.is_symlink() || belongs_to_root {
            continue;
        }
        // `/proc/self` belongs to the user of this process.
        let own_user = fs::metadata("/proc/self")?.uid();
        if metadata.uid() != own_user {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                format!(
                    "{} is a symbolic link created by user {}: use a directory that only root can write to",
                    path.display(),
                    metadata.uid()
                ),
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{lchown, symlink};

    use super::*;

    #[test]
    fn other_users_cannot_open_a_lock() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        open_lock(&path, 0o600).unwrap();
        assert_eq!(mode(), 0o600);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        open_lock(&path, 0o600).unwrap();
        assert_eq!(mode(), 0o600);
        assert!(open_lock(dir.path(), 0o600).is_err());
    }

    #[test]
    fn replace_sets_content_and_mode_and_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");
        for (content, durability) in [("old", Durability::None), ("new", Durability::Fsync)] {
            replace(&path, content.as_bytes(), 0o600, durability).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
        }
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn replace_does_not_follow_symbolic_links() {
        let dir = tempfile::tempdir().unwrap();
        let (victim, path) = (dir.path().join("victim"), dir.path().join("new"));
        fs::write(&victim, "theirs").unwrap();
        for link in [&path, &temporary(&path)] {
            symlink(&victim, link).unwrap();
            replace(&path, b"ours", 0o600, Durability::None).unwrap();
            assert_eq!(fs::read_to_string(&victim).unwrap(), "theirs");
            assert_eq!(fs::read_to_string(&path).unwrap(), "ours");
        }
    }

    #[test]
    fn a_failed_replace_keeps_the_old_file_and_removes_the_temporary_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("directory");
        fs::create_dir(&path).unwrap();
        assert!(replace(&path, b"x", 0o600, Durability::None).is_err());
        assert!(path.is_dir());
        assert!(!temporary(&path).exists());
    }

    #[test]
    fn remove_deletes_the_file_and_an_interrupted_replacement() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");
        fs::write(&path, "whole").unwrap();
        fs::write(temporary(&path), "ha").unwrap();
        remove(&path).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        remove(&path).unwrap();
        remove(&path.join("below/a/file")).unwrap();
    }

    #[test]
    fn links_of_other_users_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let (target, link) = (dir.path().join("target"), dir.path().join("link"));
        fs::create_dir(&target).unwrap();
        symlink(&target, &link).unwrap();
        assert!(reject_foreign_links(&link.join("does/not/exist")).is_ok());
        // Only root can change the owner of a link.
        if lchown(&link, Some(60_123), None).is_ok() {
            let error = reject_foreign_links(&link.join("does/not/exist")).unwrap_err();
            assert!(error.to_string().contains("user 60123"), "{error}");
        }
        assert!(reject_foreign_links(&target).is_ok());
    }
}
