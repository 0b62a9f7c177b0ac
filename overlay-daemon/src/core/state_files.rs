//! Writes the files in `state_dir`, which must survive a power failure. fsync(2) can take seconds,
//! so it is never called from an async task or a time-sensitive thread.
//!
//! - Use [`write`] if the file must be on disk before the caller continues.
//! - Use a [cache](super::cache) if it can be written later, or at exit.
//! - Use [`write_blocking`] while a feature is starting, before any task runs.
//!
//! A failed write must either fail the operation or be retried until it succeeds. Caches retry
//! automatically, and a loop that writes its own file uses a [`WriteRetry`].
//!
//! A file is never overwritten after a failed read. Its feature either waits until the file is
//! readable, or sets it aside and starts afresh: see [`node_host::state_file`].

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Display;
use std::fs::{self, File};
use std::future::pending;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cni::files::{self, Durability};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::warn;

/// Cache updates within this time are batched into one write.
const WRITE_DELAY: Duration = Duration::from_secs(2);
/// The time between a failed write and the next attempt.
pub const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Replaces a file atomically and durably, on another thread. Creates its directory if it is
/// missing. Only root can read the file.
///
/// # Errors
/// If the file cannot be written; the old one is still there.
pub async fn write(path: PathBuf, bytes: Vec<u8>) -> io::Result<()> {
    spawn_blocking(move || write_blocking(&path, &bytes)).await?
}

/// Like [`write`], for a value that is stored as JSON.
pub async fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    write(path.to_owned(), serde_json::to_vec(value)?).await
}

/// Like [`write`], but blocks the calling thread.
pub fn write_blocking(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace(path, |file| file.write_all(bytes))
}

/// Atomically and durably replaces a file with the output of `write`. Creates the directory if it
/// is missing.
pub(super) fn replace(
    path: &Path,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    files::replace_with(path, 0o600, Durability::Fsync, write)
}

/// Remembers whether the last write of a file failed. The owning loop should wait on [`Self::due`]
/// alongside its other events, and retry the write on each iteration while [`Self::is_pending`].
#[derive(Debug, Default)]
pub struct WriteRetry {
    is_pending: bool,
}

impl WriteRetry {
    /// Records a write's result. Only the first of several consecutive failures is logged.
    pub fn record(&mut self, written: Result<(), impl Display>) {
        if let Err(error) = &written
            && !self.is_pending
        {
            warn!("{error}");
        }
        self.is_pending = written.is_err();
    }

    pub fn is_pending(&self) -> bool {
        self.is_pending
    }

    /// Sleeps for [`RETRY_DELAY`] if the last write failed. Otherwise never returns.
    pub async fn due(&self) {
        if self.is_pending {
            sleep(RETRY_DELAY).await;
        } else {
            pending().await
        }
    }
}

/// Produces a file's next update, on the writer thread. Returns `None` if there is nothing new, in
/// which case an earlier failed update is still retried.
type Job = Box<dyn FnOnce() -> Option<FileUpdate> + Send>;

/// Writes or deletes a file. The error is the text for the log.
type FileUpdate = Box<dyn Fn() -> Result<(), String> + Send>;

type UnfinishedUpdates = BTreeMap<PathBuf, (FileUpdate, WriteRetry)>;

/// The latest pending write for each cache. Clones share the same queue.
#[derive(Clone, Default)]
pub(super) struct PendingWrites {
    jobs: Arc<Mutex<BTreeMap<PathBuf, Job>>>,
    added: Arc<Notify>,
    hurried: Arc<Notify>,
    /// Held during a flush, so that older contents never overwrite newer ones.
    unfinished: Arc<tokio::sync::Mutex<UnfinishedUpdates>>,
}

impl PendingWrites {
    /// Replaces the pending write of a file. Any thread can call this.
    pub fn set(&self, path: PathBuf, job: impl FnOnce() -> Option<FileUpdate> + Send + 'static) {
        let mut jobs = self.jobs.lock();
        jobs.insert(path, Box::new(job));
        self.added.notify_one();
    }

    /// Starts the pending writes without the delay.
    pub fn hurry(&self) {
        self.hurried.notify_one();
    }

    /// Flushes the pending writes [`WRITE_DELAY`] after the first one was added, or earlier after
    /// [`Self::hurry`].
    pub async fn run(self) -> Infallible {
        loop {
            let has_failed = !self.unfinished.lock().await.is_empty();
            tokio::select! {
                () = self.added.notified() => {
                    // This wait normally ends by timing out.
                    let _ = timeout(WRITE_DELAY, self.hurried.notified()).await;
                }
                () = sleep(RETRY_DELAY), if has_failed => {}
            }
            self.flush().await;
        }
    }

    /// Runs the pending writes on another thread, and waits until they and all earlier writes have
    /// finished.
    pub async fn flush(&self) {
        let mut unfinished = Arc::clone(&self.unfinished).lock_owned().await;
        let jobs = std::mem::take(&mut *self.jobs.lock());
        if jobs.is_empty() && unfinished.is_empty() {
            return;
        }
        let written = spawn_blocking(move || update_files(jobs, &mut unfinished)).await;
        if let Err(error) = written {
            warn!(%error, "writing the cache files was interrupted");
        }
    }
}

/// Runs the latest update of each file. Those that fail remain in `unfinished`.
fn update_files(jobs: BTreeMap<PathBuf, Job>, unfinished: &mut UnfinishedUpdates) {
    for (path, job) in jobs {
        if let Some(update) = job() {
            let retry = unfinished.remove(&path).map(|(_, retry)| retry);
            unfinished.insert(path, (update, retry.unwrap_or_default()));
        }
    }
    for (update, retry) in unfinished.values_mut() {
        retry.record(update());
    }
    unfinished.retain(|_, (_, retry)| retry.is_pending());
}

impl std::fmt::Debug for PendingWrites {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        f.debug_struct("PendingWrites").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn write_is_delayed_unless_hurried() {
        let writes = PendingWrites::default();
        tokio::spawn(writes.clone().run());
        for delay in [Duration::ZERO, WRITE_DELAY] {
            let (start, (done, written)) = (Instant::now(), oneshot::channel());
            let job = || {
                let _ = done.send(());
                None
            };
            writes.set(PathBuf::new(), job);
            if delay.is_zero() {
                writes.hurry();
            }
            assert_eq!((written.await, start.elapsed()), (Ok(()), delay));
        }
    }
}
