//! Prevents concurrent installations in one directory, including from containers that mount it.
//!
//! The lock file exists only during an installation, and unprivileged processes can't open it.
//! flock(2) doesn't require write access, so they could otherwise block installations.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use nix::fcntl::OFlag;

use super::error::{Error, Result};
use super::files;
use super::signals::BlockedSignals;

const NAME: &str = ".heddle.lock";
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// A locked directory. The lock file is deleted when this is dropped.
#[derive(Debug)]
pub struct DirectoryLock {
    path: PathBuf,
    /// The locked file. `None` on a file system that is full, read-only or without locks, where
    /// installations are not synchronised.
    file: Option<File>,
}

impl DirectoryLock {
    /// Waits for the lock. Returns `None` if the directory does not exist.
    ///
    /// # Errors
    /// If another process holds the lock for a minute, or a terminating signal is pending.
    pub fn new(dir: &Path, signals: &BlockedSignals) -> Result<Option<Self>> {
        let deadline = Instant::now() + LOCK_TIMEOUT;
        loop {
            match Self::try_new(dir) {
                Err(Error::Locked(_)) if Instant::now() <= deadline => {}
                result => return result,
            }
            signals.check()?;
            thread::sleep(RETRY_INTERVAL);
        }
    }

    /// Like [`Self::new`], but doesn't wait.
    ///
    /// # Errors
    /// [`Error::Locked`] if another process holds the lock.
    fn try_new(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join(NAME);
        loop {
            // The flags keep a symbolic link or a FIFO with this name from redirecting or blocking
            // the call.
            let file = File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .mode(0o600)
                .custom_flags((OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits())
                .open(&path);
            let file = match file {
                Ok(file) => file,
                Err(error) => match error.kind() {
                    ErrorKind::NotFound => return Ok(None),
                    ErrorKind::ReadOnlyFilesystem | ErrorKind::StorageFull => {
                        return Ok(Some(Self { path, file: None }));
                    }
                    _ => return Err(Error::file("lock", &path)(error)),
                },
            };
            match file.try_lock() {
                Ok(()) if is_at(&file, &path) => {
                    return Ok(Some(Self {
                        path,
                        file: Some(file),
                    }));
                }
                // The previous owner deleted the file after we opened it, so this lock protects
                // nothing. Retry.
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => return Err(Error::Locked(path)),
                // This file system has no locks.
                Err(TryLockError::Error(_)) => return Ok(Some(Self { path, file: None })),
            }
        }
    }
}

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        if self.file.is_some() {
            // A leftover file is harmless: it's unlocked, and the next installation reuses it.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Whether `path` still refers to the open `file`. False if the path can't be examined, e.g.
/// because it was deleted.
fn is_at(file: &File, path: &Path) -> bool {
    match (path.symlink_metadata(), file.metadata()) {
        (Ok(named), Ok(open)) => files::is_same_inode(&named, &open),
        _ => false,
    }
}
