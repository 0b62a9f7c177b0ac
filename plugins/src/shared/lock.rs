//! Locks between concurrent plugin calls: `flock(2)` on files that only root can open.
//!
//! Any process that can open a file can lock it, even without write permission. The locks are
//! therefore not on an object such as `/proc/self/ns/net`, with which an unprivileged process could
//! block all calls. The kernel releases them when the process exits.
//!
//! An ADD holds the lock of the host shared from finding the bridge until its port is attached, so
//! that no other call deletes the bridge in between. A call that creates or deletes a bridge holds
//! it exclusively.
//!
//! A call that cannot open a lock file continues without the lock, as the reference plugins always
//! do. For example, a rootless runtime's `/run` can contain a link to root's directory.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

use cni::files::{self, LockMode};
use cni::{Attachment, Code, Error, Result, identity};

/// The directory of the lock files. Only `heddle install --uninstall` deletes them; their number is
/// bounded.
const DIRECTORY: &str = "/run/heddle-cni";
const HOST_FILE: &str = "host.lock";
const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;
/// Maximum number of processes that wait for the kernel to free deleted links. Each waits about
/// 30 ms, so this allows 4,000 DELs per second.
const DELETION_SLOTS: u32 = 128;

/// The first pods of a node take the exclusive lock one after the other, and after a reboot there
/// are hundreds.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// Released when dropped.
#[derive(Debug)]
pub struct Lock {
    /// `None` if the file cannot be opened or locked.
    file: Option<File>,
}

impl Lock {
    /// Prevents other calls from taking the exclusive lock of the host.
    ///
    /// # Errors
    /// Code 11 if the lock is not available within a minute.
    pub fn host_shared() -> Result<Self> {
        Self::acquire(HOST_FILE, LockMode::Shared)
    }

    /// Prevents other calls from locking this file of the directory.
    ///
    /// # Errors
    /// As for [`Lock::host_shared`].
    pub fn exclusive(file: &str) -> Result<Self> {
        Self::acquire(file, LockMode::Exclusive)
    }

    /// The file, which stays locked until it is closed; `None` if it could not be locked.
    pub fn into_file(self) -> Option<File> {
        self.file
    }

    /// Prevents other calls from taking the lock of the host at all.
    ///
    /// # Errors
    /// As for [`Lock::host_shared`].
    pub fn host_exclusive() -> Result<Self> {
        Self::exclusive(HOST_FILE)
    }

    /// Prevents concurrent changes in the network namespace of the attachment's container. Some
    /// containers share a lock, which bounds the number of files.
    ///
    /// # Errors
    /// As for [`Lock::host_shared`].
    pub fn container(attachment: &Attachment) -> Result<Self> {
        // One hexadecimal digit of the hash gives 16 files.
        let file = format!(
            "container-{}.lock",
            identity::digest(&attachment.container_id, 1)
        );
        Self::exclusive(&file)
    }

    /// Opens a file of the directory, and waits for its lock.
    fn acquire(file: &str, mode: LockMode) -> Result<Self> {
        let path = Path::new(DIRECTORY).join(file);
        match open(&path).and_then(|file| files::lock(file, mode, LOCK_TIMEOUT, || None)) {
            Ok(Some(file)) => Ok(Self { file: Some(file) }),
            Ok(None) => Err(Error::new(
                Code::TryAgainLater,
                format!(
                    "another plugin call has held the lock {} for {} seconds: try again",
                    path.display(),
                    LOCK_TIMEOUT.as_secs()
                ),
            )),
            Err(_) => Ok(Self { file: None }),
        }
    }
}

/// Takes one of a limited number of locks, which is released when the file and its duplicates in
/// other processes are closed. `None` if all are taken. `first` is the number of the one to try
/// first. A lock that cannot be opened counts as taken: the caller works without one.
pub fn deletion_slot(first: u32) -> Option<File> {
    (0..DELETION_SLOTS).find_map(|offset| {
        let number = first.wrapping_add(offset) % DELETION_SLOTS;
        let file = open_file(&format!("deletion-{number}.lock")).ok()?;
        file.try_lock().ok().map(|()| file)
    })
}

/// Opens a file of the directory for reading and writing, and creates it if it is missing.
pub fn open_file(name: &str) -> io::Result<File> {
    open(&Path::new(DIRECTORY).join(name))
}

/// Removes a file of the directory.
pub fn remove_file(name: &str) -> io::Result<()> {
    files::remove(&Path::new(DIRECTORY).join(name))
}

/// Opens a lock file. Creates the directory only if it is missing, which is the case once after
/// each boot.
fn open(path: &Path) -> io::Result<File> {
    match files::open_lock(path, FILE_MODE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            create_directory()?;
            files::open_lock(path, FILE_MODE)
        }
        opened => opened,
    }
}

/// Creates the directory, unless it exists.
pub fn create_directory() -> io::Result<()> {
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(DIRECTORY_MODE);
    builder.create(DIRECTORY)
}
