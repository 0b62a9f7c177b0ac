//! An on-disk cache of one kind. It lets the daemon start without the API server, and restart
//! without a full list.
//!
//! Only objects whose model has changed are appended, and the file is rewritten when most of it is
//! outdated. The amount written therefore depends on the rate of change, not on the cluster's size.
//!
//! The subscription reports each change to the [`Journal`], which keeps its line in memory. A task
//! appends the pending lines and a checkpoint after a delay. `format` describes the lines, and
//! `file` writes them.
//!
//! A *checkpoint* is a line confirming that the preceding lines match the server's objects at a
//! given version. Readers ignore everything after the last checkpoint.

mod file;
mod format;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hasher};
use std::mem::take;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;
use tracing::{debug, warn};

use self::file::JournalFile;
pub(super) use self::format::Snapshot;
use self::format::{Checkpoint, MIN_RESUMED_OBJECTS};
use super::{Key, Resource, Scope};

/// The minimum delay before a write. The delay grows with the size of the previous write, so that
/// constantly changing objects are written less often.
const MIN_DELAY: Duration = Duration::from_secs(2);
const MAX_DELAY: Duration = Duration::from_secs(15);
const DELAY_PER_BYTE: Duration = Duration::from_micros(500);
/// The current version is written after this time even if no model has changed.
const VERSION_INTERVAL: Duration = Duration::from_secs(60);
/// A list is written in parts of this many objects, so that it is not held in memory.
const MAX_PENDING: usize = 1000;
/// Smaller files are not compacted.
const MIN_COMPACTED_BYTES: usize = 64 << 10;
/// An upper bound on the bytes in a line other than the key and the object.
const LINE_OVERHEAD: usize = 32;

/// Reads the objects in a journal. Returns `None` if the file is missing or unreadable, in which
/// case the caller carries on without it. Blocks.
pub fn stored_objects<T: Resource>(path: &Path) -> Option<impl Iterator<Item = (Key, T)> + use<T>> {
    let objects = read_snapshot(path)?.objects.into_iter();
    Some(
        objects.filter_map(|raw| match serde_json::from_slice(&raw.json) {
            Ok(object) => Some((raw.key, object)),
            Err(error) => {
                debug!(%error, "the stored object {} is ignored", raw.key);
                None
            }
        }),
    )
}

/// Reads a journal. An error is logged at debug level only, because [`Journal::open`] warns of it.
fn read_snapshot(path: &Path) -> Option<Snapshot> {
    Snapshot::read(path).unwrap_or_else(|error| {
        debug!(%error, "cannot read {}", path.display());
        None
    })
}

/// The journal of one kind. Clones share it. Only its private methods block.
#[derive(Clone, Debug)]
pub(super) struct Journal(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    path: Arc<Path>,
    content: Mutex<Content>,
    /// Locked during a write.
    file: Mutex<JournalFile>,
    /// Starts the delay of the next write.
    changed: Notify,
    /// Cuts that delay short when [`MAX_PENDING`] lines are waiting.
    full: Notify,
}

/// What the file will contain after the next write.
#[derive(Debug, Default)]
struct Content {
    digests: HashMap<Key, Digest>,
    /// The sum of the lengths in `digests`.
    live_bytes: usize,
    /// The unwritten line of each object.
    pending: BTreeMap<Key, Vec<u8>>,
    /// The version and the scope of the objects; `None` during a list.
    checkpoint: Option<Checkpoint>,
    /// Whether the checkpoint is to be written even if no object has changed.
    is_checkpoint_due: bool,
    /// Whether the last write failed. Only the first of several consecutive failures is logged.
    has_failed: bool,
}

/// A summary of an object's JSON: its hash, and an upper bound on its line length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Digest {
    hash: u64,
    length: usize,
}

impl Content {
    /// Records the content of an object. Returns whether it is new or has changed.
    fn update_digest(&mut self, key: &Key, json: &[u8]) -> bool {
        let mut hasher = DefaultHasher::new();
        hasher.write(json);
        let new = Digest {
            hash: hasher.finish(),
            length: key.len() + json.len() + LINE_OVERHEAD,
        };
        let old = self.digests.insert(key.clone(), new);
        self.live_bytes = self.live_bytes + new.length - old.map_or(0, |old| old.length);
        old != Some(new)
    }

    /// Forgets an object, and queues the line for its deletion.
    fn remove(&mut self, key: &Key) {
        if let Some(old) = self.digests.remove(key) {
            self.live_bytes -= old.length;
            self.pending.insert(key.clone(), format::deletion_line(key));
        }
    }
}

impl Journal {
    pub fn new(path: &Path) -> Self {
        let path = Arc::<Path>::from(path);
        Self(Arc::new(Shared {
            file: Mutex::new(JournalFile {
                path: Arc::clone(&path),
                length: 0,
            }),
            path,
            content: Mutex::default(),
            changed: Notify::new(),
            full: Notify::new(),
        }))
    }

    /// Reads the file and starts the task that writes it. Must be called before any change.
    pub async fn open(self) -> Option<Snapshot> {
        let journal = self.clone();
        // The task fails only if the runtime shuts down, because a panic aborts the program.
        let snapshot = spawn_blocking(move || journal.load()).await.unwrap_or(None);
        tokio::spawn(self.write_changes());
        snapshot
    }

    /// Reads the file, and records its objects as written. The first write replaces an unreadable
    /// file. Blocks.
    fn load(&self) -> Option<Snapshot> {
        let snapshot = match Snapshot::read(&self.0.path) {
            Ok(snapshot) => snapshot?,
            Err(error) => {
                warn!("{} is ignored: {error}", self.0.path.display());
                return None;
            }
        };
        self.0.file.lock().length = snapshot.length;
        let mut content = self.content();
        for object in &snapshot.objects {
            content.update_digest(&object.key, &object.json);
        }
        Some(snapshot)
    }

    /// Starts to read the file in a blocking task.
    pub fn read(&self) -> JoinHandle<Option<Snapshot>> {
        let path = Arc::clone(&self.0.path);
        spawn_blocking(move || read_snapshot(&path))
    }

    /// Whether the journal has no objects, and this process has not completed a list.
    pub fn is_blank(&self) -> bool {
        let content = self.content();
        content.digests.is_empty() && content.checkpoint.is_none()
    }

    /// Suspends the checkpoints, so that a reader ignores the lines of an incomplete list.
    pub fn begin_list(&self) {
        self.content().checkpoint = None;
    }

    /// Completes a list: deletes the objects that are not in `existing`, and schedules a
    /// checkpoint.
    pub fn end_list(&self, existing: &BTreeSet<Key>, scope: Scope, version: u64) {
        let mut content = self.content();
        let gone: Vec<Key> = content
            .digests
            .keys()
            .filter(|key| !existing.contains(*key))
            .cloned()
            .collect();
        for key in &gone {
            content.remove(key);
        }
        content.checkpoint = Some(Checkpoint::now(scope, version));
        content.is_checkpoint_due = true;
        self.0.changed.notify_one();
    }

    /// Queues the line of an object, unless its JSON is unchanged.
    pub fn set(&self, key: &Key, version: u64, json: &[u8]) {
        let mut content = self.content();
        let has_changed = content.update_digest(key, json);
        if !has_changed {
            return;
        }
        content
            .pending
            .insert(key.clone(), format::object_line(key, version, json));
        self.0.changed.notify_one();
        if content.pending.len() == MAX_PENDING {
            self.0.full.notify_one();
        }
    }

    pub fn remove(&self, key: &Key) {
        self.content().remove(key);
        self.0.changed.notify_one();
    }

    /// Records that the journal has all changes up to `version`. During a list there is no
    /// checkpoint to update. This does not trigger a write: the version is written with the next
    /// change, or after `VERSION_INTERVAL`.
    pub fn advance(&self, version: u64) {
        let mut content = self.content();
        content.checkpoint = content
            .checkpoint
            .take()
            .map(|old| Checkpoint::now(old.scope, version));
        // A smaller journal is never resumed, so its version alone is not worth a write.
        if content.digests.len() >= MIN_RESUMED_OBJECTS {
            content.is_checkpoint_due = true;
        }
    }

    /// Writes the pending lines, and returns their size in bytes. A failure is logged.
    pub async fn flush(&self) -> usize {
        let journal = self.clone();
        // The task fails only if the runtime shuts down, because a panic aborts the program.
        spawn_blocking(move || journal.write())
            .await
            .unwrap_or_default()
    }

    /// The task that writes the pending lines some time after each change. Does not return.
    async fn write_changes(self) {
        let mut delay = MIN_DELAY;
        loop {
            // A timeout is not an error: it means nothing changed, and it is time to write the
            // current version.
            let _ = timeout(VERSION_INTERVAL, self.0.changed.notified()).await;
            let is_full = timeout(delay, self.0.full.notified()).await.is_ok();
            let bytes = self.flush().await;
            // The parts of a long list say nothing about the rate of changes.
            if !is_full {
                delay = DELAY_PER_BYTE
                    .mul_f64(bytes as f64)
                    .clamp(MIN_DELAY, MAX_DELAY);
            }
        }
    }

    /// Appends the pending lines and the checkpoint, and compacts the file if most of it is
    /// outdated. Returns the number of bytes that were due. Blocks.
    fn write(&self) -> usize {
        let mut file = self.0.file.lock();
        let mut content = self.content();
        let is_checkpoint_due = take(&mut content.is_checkpoint_due);
        if !is_checkpoint_due && content.pending.is_empty() {
            return 0;
        }
        let lines = take(&mut content.pending);
        let checkpoint = content.checkpoint.as_ref().map(Checkpoint::line);
        let max_length = 2 * content.live_bytes + MIN_COMPACTED_BYTES;
        // The subscription must not wait for the disk.
        drop(content);

        let all_lines: Vec<&[u8]> = lines
            .values()
            .chain(&checkpoint)
            .map(Vec::as_slice)
            .collect();
        let bytes = all_lines.concat();
        let mut result = file.append(&bytes);
        if result.is_err() {
            self.requeue(lines);
        } else if checkpoint.is_some() && file.length > max_length {
            // A compaction keeps only what a checkpoint confirms, so it has to wait for the end of
            // a list.
            result = file.compact();
        }
        self.record_outcome(result);
        bytes.len()
    }

    /// Keeps the lines of a failed write for the next one. Newer lines for the same objects replace
    /// them.
    fn requeue(&self, mut lines: BTreeMap<Key, Vec<u8>>) {
        let mut content = self.content();
        lines.append(&mut content.pending);
        content.pending = lines;
        content.is_checkpoint_due = true;
    }

    /// Logs a failed write, unless the previous write also failed.
    fn record_outcome(&self, result: std::io::Result<()>) {
        let had_failed = std::mem::replace(&mut self.content().has_failed, result.is_err());
        if let Err(error) = result
            && !had_failed
        {
            warn!(
                "cannot write {}: {error}: after a reboot, the node lacks the current objects until the API server is reachable",
                self.0.path.display()
            );
        }
    }

    fn content(&self) -> MutexGuard<'_, Content> {
        self.0.content.lock()
    }
}
