//! Locks between concurrent plugin calls: `flock(2)` on files that only root can open.
//!
//! Any process that can open a file can lock it, even without write permission. So we don't lock an
//! object such as `/proc/self/ns/net`, which would let an unprivileged process block every call.
//! The kernel releases the locks when the process exits.
//!
//! ADD holds the *host lock* in shared mode from looking up the bridge until its port is attached,
//! so that no other call deletes the bridge in between. A call that creates or deletes a bridge
//! holds the host lock exclusively.
//!
//! A call that cannot open a lock file carries on without the lock, as the reference plugins always
//! do. This happens, for example, if a rootless runtime's `/run` contains a link to root's
//! directory.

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

/// This is generous because a node's first pods take the exclusive lock one after another, and
/// after a reboot there can be hundreds of them.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// Released when dropped.
#[derive(Debug)]
pub struct Lock {
    /// `None` if the file cannot be opened or locked.
    file: Option<File>,
}

impl Lock {
    /// Takes the host lock in shared mode.
    ///
    /// # Errors
    /// Code 11 if the lock is not available within a minute.
    pub fn host_shared() -> Result<Self> {
        Self::acquire(HOST_FILE, LockMode::Shared)
    }

    /// Takes an exclusive lock on the named file in the lock directory.
    ///
    /// # Errors
    /// Same as [`Lock::host_shared`].
    pub fn exclusive(file: &str) -> Result<Self> {
        Self::acquire(file, LockMode::Exclusive)
    }

    /// The file, which stays locked until it is closed; `None` if it could not be locked.
    pub fn into_file(self) -> Option<File> {
        self.file
    }

    /// Takes the host lock exclusively.
    ///
    /// # Errors
    /// Same as [`Lock::host_shared`].
    pub fn host_exclusive() -> Result<Self> {
        Self::exclusive(HOST_FILE)
    }

    /// Serializes changes to the network namespace of the attachment's container. Containers are
    /// hashed onto a fixed set of locks, which bounds the number of files.
    ///
    /// # Errors
    /// Same as [`Lock::host_shared`].
    pub fn container(attachment: &Attachment) -> Result<Self> {
        // One hexadecimal digit of the hash gives 16 files.
        let file = format!(
            "container-{}.lock",
            identity::digest(&attachment.container_id, 1)
        );
        Self::exclusive(&file)
    }

    /// Opens a file in the lock directory and waits for its lock.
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

/// Takes one of a fixed number of slot locks, starting the search at slot `first`. The lock is held
/// until the file is closed in every process that shares it. Returns `None` if all slots are taken.
/// A slot that cannot be opened counts as taken, since the caller can do without one.
pub fn deletion_slot(first: u32) -> Option<File> {
    (0..DELETION_SLOTS).find_map(|offset| {
        let number = first.wrapping_add(offset) % DELETION_SLOTS;
        let file = open_file(&format!("deletion-{number}.lock")).ok()?;
        file.try_lock().ok().map(|()| file)
    })
}

/// Opens a file in the lock directory for reading and writing, creating it if necessary.
pub fn open_file(name: &str) -> io::Result<File> {
    open(&Path::new(DIRECTORY).join(name))
}

/// Removes a file from the lock directory.
pub fn remove_file(name: &str) -> io::Result<()> {
    files::remove(&Path::new(DIRECTORY).join(name))
}

/// Opens a lock file. Creates the directory only if it turns out to be missing, which happens once
/// per boot.
fn open(path: &Path) -> io::Result<File> {
    match files::open_lock(path, FILE_MODE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            create_directory()?;
            files::open_lock(path, FILE_MODE)
        }
        opened => opened,
    }
}

/// Creates the lock directory if it doesn't exist.
pub fn create_directory() -> io::Result<()> {
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(DIRECTORY_MODE);
    builder.create(DIRECTORY)
}
