//! `flock(2)` with a timeout.
//!
//! The system call has no timeout, so a thread blocks in it while the caller waits for the thread.
//! The kernel wakes only the next waiter (`locks_insert_block`, fs/locks.c). With polling, hundreds
//! of waiting calls would take CPU time away from the lock holder.
//!
//! We still poll for a short time first. Once the thread has the lock, it holds it idly until its
//! caller is scheduled again. On busy CPUs that makes the next call wait too, and a lock convoy
//! forms.

use std::fs::{File, TryLockError};
use std::io;
use std::sync::mpsc::{self, Receiver};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use base::{Backoff, spawn_thread};

/// Shorter than the time for which most calls hold a lock.
const MIN_RETRY_DELAY: Duration = Duration::from_micros(100);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(5);
/// How long a caller polls before its timeout starts: about 25 attempts.
const SHORT_WAIT: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub enum LockMode {
    Shared,
    Exclusive,
}

/// Locks the file until it is closed. Returns `None` if the lock is not available within `timeout`.
/// When the timeout expires, `extension` can return another one to keep waiting.
///
/// # Errors
/// If the file cannot be locked at all.
pub fn lock(
    file: File,
    mode: LockMode,
    timeout: Duration,
    extension: impl Fn() -> Option<Duration>,
) -> io::Result<Option<File>> {
    if try_lock(&file, mode)? || poll(&file, mode, SHORT_WAIT.min(timeout))? {
        return Ok(Some(file));
    }
    // The runtime's resource limits may prevent spawning a thread. In that case we poll.
    let mut waiter = Waiter::start(&file, mode).ok();
    let mut next_timeout = Some(timeout);
    while let Some(timeout) = next_timeout {
        let is_locked = match &mut waiter {
            Some(waiter) => waiter.wait(timeout)?,
            None => poll(&file, mode, timeout)?,
        };
        if is_locked {
            return Ok(Some(file));
        }
        next_timeout = extension();
    }
    Ok(None)
}

/// Returns whether the lock was free.
fn try_lock(file: &File, mode: LockMode) -> io::Result<bool> {
    let attempt = match mode {
        LockMode::Shared => file.try_lock_shared(),
        LockMode::Exclusive => file.try_lock(),
    };
    match attempt {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Returns whether the lock became free within `timeout`.
fn poll(file: &File, mode: LockMode, timeout: Duration) -> io::Result<bool> {
    let start = Instant::now();
    let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
    while start.elapsed() < timeout {
        sleep(backoff.advance());
        if try_lock(file, mode)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A thread that blocks in `flock` on a duplicate of the caller's descriptor, which shares the lock.
/// If the caller gives up and closes its file, the lock is released when the thread exits.
struct Waiter {
    thread: Option<JoinHandle<()>>,
    outcome: Receiver<io::Result<()>>,
}

impl Waiter {
    fn start(file: &File, mode: LockMode) -> io::Result<Self> {
        let duplicate = file.try_clone()?;
        let (sender, receiver) = mpsc::sync_channel(1);
        let thread = spawn_thread("flock", move || {
            let outcome = match mode {
                LockMode::Shared => duplicate.lock_shared(),
                LockMode::Exclusive => duplicate.lock(),
            };
            // `send` only fails if the caller has stopped waiting for the lock.
            let _ = sender.send(outcome);
        })?;
        Ok(Self {
            thread: Some(thread),
            outcome: receiver,
        })
    }

    /// Returns whether the thread got the lock within `timeout`.
    fn wait(&mut self, timeout: Duration) -> io::Result<bool> {
        let Ok(outcome) = self.outcome.recv_timeout(timeout) else {
            return Ok(false);
        };
        // Join the thread: SELinux only lets the `tap` plugin change its label in a single-threaded
        // process.
        if let Some(thread) = self.thread.take() {
            // The thread has nothing left to do that could panic.
            let _ = thread.join();
        }
        outcome.map(|()| true)
    }
}

#[cfg(test)]
mod tests {
    use tempfile::NamedTempFile;

    use super::*;

    const SHORT: Duration = Duration::from_millis(1);
    const LONG: Duration = Duration::from_secs(60);

    fn exclusive(file: &NamedTempFile, timeout: Duration) -> Option<File> {
        lock(file.reopen().unwrap(), LockMode::Exclusive, timeout, || {
            None
        })
        .unwrap()
    }

    #[test]
    fn timed_out_caller_holds_no_lock() {
        let file = NamedTempFile::new().unwrap();
        let holder = exclusive(&file, SHORT).unwrap();
        assert!(exclusive(&file, SHORT).is_none());
        drop(holder);
        for _ in 0..2 {
            assert!(exclusive(&file, LONG).is_some());
        }
    }

    #[test]
    fn extended_timeout_keeps_waiting_for_the_lock() {
        let file = NamedTempFile::new().unwrap();
        let holder = exclusive(&file, SHORT).unwrap();
        let release = || holder.unlock().ok().map(|()| LONG);
        let locked = lock(file.reopen().unwrap(), LockMode::Shared, SHORT, release);
        assert!(locked.unwrap().is_some());
    }
}
