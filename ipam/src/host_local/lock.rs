//! The lock that protects a network's leases. Like the reference plugin, we call `flock(2)` on a
//! file named `lock`, but with a timeout.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use cni::files::{self, LockMode};
use cni::{Code, Error, Result};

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

/// Looks up the lock holder's PID in `/proc/locks`, whose lines look like this:
/// `1: FLOCK ADVISORY WRITE PID MAJOR:MINOR:INODE 0 EOF`.
/// A waiter's line has an extra field, so it doesn't match. Returns `None` on any error, since the
/// PID is only used in an error message.
fn holder(path: &Path) -> Option<u32> {
    let inode = format!(":{}", fs::metadata(path).ok()?.ino());
    let locks = fs::read_to_string("/proc/locks").ok()?;
    locks.lines().find_map(|line| {
        let mut fields = line.split_whitespace();
        let pid = fields.nth(4)?.parse().ok()?;
        fields.next()?.ends_with(&inode).then_some(pid)
    })
}
