//! The copy of one kind on disk, for a start without the API server and for a restart without a list.
//!
//! Only objects whose model has changed are appended, and the file is rewritten when most of it is outdated. So the writes are in
//! proportion to the changes, not to the cluster.

mod file;
mod format;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hasher};
use std::mem::take;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base::sync::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;
use tracing::warn;

use self::file::JournalFile;
pub(super) use self::format::Snapshot;
use self::format::{Checkpoint, MIN_RESUMED_OBJECTS};
use super::{Key, Resource, Scope};

/// The delay of a write. After a large one it is longer, so that objects which change all the time are written less often.
const MIN_DELAY: Duration = Duration::from_secs(2);
const MAX_DELAY: Duration = Duration::from_secs(15);
const DELAY_PER_BYTE: Duration = Duration::from_micros(500);
/// A version is written after this time, although no model has changed.
const VERSION_INTERVAL: Duration = Duration::from_secs(60);
/// A list is written in parts of this many objects, so that it is not held in memory.
const MAX_PENDING: usize = 1000;
/// Smaller files are not compacted.
const MIN_COMPACTED_BYTES: usize = 64 << 10;
/// What a line needs besides key and object, at most.
const LINE_OVERHEAD: usize = 32;

/// The objects in a journal; `None` if it is missing or unreadable. Blocks.
pub fn stored_objects<T: Resource>(path: &Path) -> Option<impl Iterator<Item = (Key, T)> + use<T>> {
    let objects = Snapshot::read(path).ok()??.objects.into_iter();
    Some(objects.filter_map(|raw| Some((raw.key, serde_json::from_slice(&raw.json).ok()?))))
}

/// Clones share the journal. No method blocks.
#[derive(Clone, Debug)]
pub(super) struct Journal(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    path: Arc<Path>,
    content: Mutex<Content>,
    /// Locked during a write.
    file: Mutex<JournalFile>,
    changed: Notify,
    full: Notify,
}

/// What the file has after the next write.
#[derive(Debug, Default)]
struct Content {
    digests: HashMap<Key, Digest>,
    /// The sum of the lengths in `digests`.
    live_bytes: usize,
    /// The unwritten line of each object.
    pending: BTreeMap<Key, Vec<u8>>,
    /// `None` during a list.
    checkpoint: Option<Checkpoint>,
    is_checkpoint_due: bool,
    has_failed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Digest {
    hash: u64,
    length: usize,
}

impl Content {
    /// Returns whether the object has changed.
    fn note(&mut self, key: &Key, json: &[u8]) -> bool {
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

    /// Reads the file and starts the task that writes it. Precedes all changes.
    pub async fn open(self) -> Option<Snapshot> {
        let journal = self.clone();
        let opened = spawn_blocking(move || {
            let snapshot = Snapshot::read(&journal.0.path)
                .inspect_err(|error| warn!("{} is ignored: {error}", journal.0.path.display()))
                .ok()??;
            journal.0.file.lock().length = snapshot.length;
            let mut content = journal.content();
            for object in &snapshot.objects {
                content.note(&object.key, &object.json);
            }
            Some(snapshot)
        });
        let snapshot = opened.await.ok().flatten();
        tokio::spawn(self.write_changes());
        snapshot
    }

    pub fn read(&self) -> JoinHandle<Option<Snapshot>> {
        let path = Arc::clone(&self.0.path);
        spawn_blocking(move || Snapshot::read(&path).ok()?)
    }

    /// Whether it has neither an object nor a list of this process.
    pub fn is_blank(&self) -> bool {
        let content = self.content();
        content.digests.is_empty() && content.checkpoint.is_none()
    }

    pub fn begin_list(&self) {
        self.content().checkpoint = None;
    }

    pub fn end_list(&self, existing: &BTreeSet<Key>, scope: Scope, version: u64) {
        let mut content = self.content();
        let gone: Vec<Key> = content
            .digests
            .keys()
            .filter(|key| !existing.contains(*key))
            .cloned()
            .collect();
        gone.iter().for_each(|key| content.remove(key));
        content.checkpoint = Some(Checkpoint::now(scope, version));
        content.is_checkpoint_due = true;
        self.0.changed.notify_one();
    }

    pub fn set(&self, key: &Key, version: u64, json: &[u8]) {
        let mut content = self.content();
        if content.note(key, json) {
            content
                .pending
                .insert(key.clone(), format::object_line(key, version, json));
            self.0.changed.notify_one();
            if content.pending.len() == MAX_PENDING {
                self.0.full.notify_one();
            }
        }
    }

    pub fn remove(&self, key: &Key) {
        self.content().remove(key);
        self.0.changed.notify_one();
    }

    /// Notes that the journal has all changes up to a version.
    pub fn advance(&self, version: u64) {
        let mut content = self.content();
        content.checkpoint = content
            .checkpoint
            .take()
            .map(|old| Checkpoint::now(old.scope, version));
        content.is_checkpoint_due |= content.digests.len() >= MIN_RESUMED_OBJECTS;
    }

    /// Returns the number of bytes that were due, after they have been written.
    pub async fn flush(&self) -> usize {
        let journal = self.clone();
        spawn_blocking(move || journal.write())
            .await
            .unwrap_or_default()
    }

    async fn write_changes(self) {
        let mut delay = MIN_DELAY;
        loop {
            let _ = timeout(VERSION_INTERVAL, self.0.changed.notified()).await;
            let is_full = timeout(delay, self.0.full.notified()).await.is_ok();
            let bytes = self.flush().await;
            if !is_full {
                delay = DELAY_PER_BYTE
                    .mul_f64(bytes as f64)
                    .clamp(MIN_DELAY, MAX_DELAY);
            }
        }
    }

    fn write(&self) -> usize {
        let mut file = self.0.file.lock();
        let mut content = self.content();
        if !take(&mut content.is_checkpoint_due) && content.pending.is_empty() {
            return 0;
        }
        let mut lines = take(&mut content.pending);
        let checkpoint = content.checkpoint.as_ref().map(Checkpoint::line);
        let max_length = 2 * content.live_bytes + MIN_COMPACTED_BYTES;
        drop(content);

        let bytes = lines
            .values()
            .chain(&checkpoint)
            .map(Vec::as_slice)
            .collect::<Vec<_>>()
            .concat();
        let mut result = file.append(&bytes);
        if result.is_err() {
            let mut content = self.content();
            lines.append(&mut content.pending);
            (content.pending, content.is_checkpoint_due) = (lines, true);
        } else if checkpoint.is_some() && file.length > max_length {
            result = file.compact();
        }
        let had_failed = std::mem::replace(&mut self.content().has_failed, result.is_err());
        if let Some(error) = result.err().filter(|_| !had_failed) {
            warn!(
                "cannot write {}: {error}: after a reboot, the node lacks the current objects until the API server is reachable",
                file.path.display()
            );
        }
        bytes.len()
    }

    fn content(&self) -> MutexGuard<'_, Content> {
        self.0.content.lock()
    }
}
