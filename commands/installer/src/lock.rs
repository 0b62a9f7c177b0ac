//! Prevents simultaneous installations in the same directory, also by containers that mount it.
//!
//! The lock file exists only during an installation. Processes without privileges cannot open it: flock(2) requires no write access,
//! so they could otherwise block installations.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use nix::fcntl::OFlag;

use super::error::{Error, Result};
use super::signals::BlockedSignals;

const NAME: &str = ".heddle.lock";
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// A locked directory. The lock file is deleted when this is dropped.
#[derive(Debug)]
pub struct DirectoryLock {
    path: PathBuf,
    /// `None` on a full or read-only file system, where installations are not synchronised.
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

    /// As [`Self::new`], without waiting.
    ///
    /// # Errors
    /// [`Error::Locked`] if another process holds the lock.
    pub fn try_new(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join(NAME);
        loop {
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
                // The previous owner may have deleted the file in the meantime.
                Ok(()) if is_at(&file, &path) => {
                    let file = Some(file);
                    return Ok(Some(Self { path, file }));
                }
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
            fs::remove_file(&self.path).ok();
        }
    }
}

fn is_at(file: &File, path: &Path) -> bool {
    let identity = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
    let current = path.symlink_metadata().map(identity);
    matches!((file.metadata().map(identity), current), (Ok(file), Ok(path)) if file == path)
}
