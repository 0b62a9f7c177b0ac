//! The lock that protects a network's leases. Like the reference plugin, we call `flock(2)` on a
//! file named `lock`, but with a timeout.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use cni::files::{self, LockMode};
use cni::{Code, Error, Result};
use nix::sys::stat::makedev;
use procfs::Lock;

const FILE: &str = "lock";
/// Mode of the lock file, as in the reference plugin.
const MODE: u32 = 0o750;
/// How long to wait for the lock while no other call makes progress. Shorter than any runtime's ADD
/// timeout.
const LEASE_LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Locks the directory until the returned file is dropped.
///
/// # Errors
/// Code 11 after [`LEASE_LOCK_TIMEOUT`], naming the process that holds the lock; code 5 if the file
/// cannot be opened.
pub fn acquire(directory: &Path) -> Result<File> {
    let path = directory.join(FILE);
    let file = files::open_lock(&path, MODE).map_err(|error| {
        Error::new(
            Code::Io,
            format!("cannot open the lock file {}: {error}", path.display()),
        )
    })?;
    let extension = || remaining_time(directory);
    match files::lock(file, LockMode::Exclusive, LEASE_LOCK_TIMEOUT, extension) {
        Ok(Some(file)) => Ok(file),
        Ok(None) => Err(timeout_error(&path)),
        Err(error) => Err(Error::new(
            Code::Io,
            format!("cannot lock {}: {error}", path.display()),
        )),
    }
}

/// The time left until the timeout, counted from when another call last made progress by adding or
/// removing a file in the directory. Returns `None` if the timeout has expired, or if the
/// directory's mtime is unknown or in the future.
fn remaining_time(directory: &Path) -> Option<Duration> {
    let modified = fs::metadata(directory).ok()?.modified().ok()?;
    LEASE_LOCK_TIMEOUT.checked_sub(modified.elapsed().ok()?)
}

fn timeout_error(path: &Path) -> Error {
    let holder = holder(path).map_or("another process".to_owned(), |pid| format!("process {pid}"));
    Error::new(
        Code::TryAgainLater,
        format!(
            "cannot lock {} within {} seconds: {holder} holds the lock; terminate it if it hangs",
            path.display(),
            LEASE_LOCK_TIMEOUT.as_secs()
        ),
    )
}

/// Looks up the lock holder's PID. Returns `None` on any error, since the PID is only used in an
/// error message.
fn holder(path: &Path) -> Option<i32> {
    let file = fs::metadata(path).ok()?;
    find_holder(&procfs::locks().ok()?, file.dev(), file.ino())
}

/// Finds the PID that holds the lock on the file with this device and inode. `/proc/locks` lists
/// the holder before the waiters, so the first match is the holder.
fn find_holder(locks: &[Lock], device: u64, inode: u64) -> Option<i32> {
    let with_inode = || locks.iter().filter(|lock| lock.inode == inode);
    let exact = with_inode().find(|lock| makedev(lock.devmaj.into(), lock.devmin.into()) == device);
    // On btrfs and overlayfs, `stat` can report a different device than `/proc/locks`.
    exact.or_else(|| with_inode().next())?.pid
}

#[cfg(test)]
mod tests {
    use procfs::{FromBufRead, Locks};

    use super::*;

    const LOCKS: &str = "1: FLOCK  ADVISORY  WRITE 100 00:2a:7 0 EOF
2: FLOCK  ADVISORY  WRITE 200 fe:01:7 0 EOF
2: -> FLOCK  ADVISORY  WRITE 201 fe:01:7 0 EOF
3: FLOCK  ADVISORY  WRITE 300 00:2b:17 0 EOF
";

    fn locks() -> Vec<Lock> {
        Locks::from_buf_read(LOCKS.as_bytes()).unwrap().0
    }

    #[test]
    fn same_inode_on_another_file_system_is_ignored() {
        assert_eq!(find_holder(&locks(), makedev(0xfe, 1), 7), Some(200));
    }

    #[test]
    fn inode_suffices_if_the_device_is_not_listed() {
        assert_eq!(find_holder(&locks(), makedev(0, 0x30), 17), Some(300));
        assert_eq!(find_holder(&locks(), makedev(0, 0x30), 8), None);
    }
}
