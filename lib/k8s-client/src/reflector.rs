//! Lists and then watches one kind, like client-go's reflector
//! (`tools/cache/reflector.go`).
//!
//! ```text
//!            last page             ended early, or broken
//!   ┌──► list ────────► watch ─────────────────────────────► compare versions
//!   │                    │ ▲ ▲── ended on time, or idle            │ │
//!   │                    │ └───────────────────────────────────────┘ │ not lower
//!   └────────────────────┴── 410 Gone ───────────────────────────────┘ lower: etcd was restored
//! ```
//!
//! After a restart of the process, the objects of the journal replace the first list if the server
//! still has the changes since then.
//!
//! A failed request is repeated after a back-off, in the same state and for the same page. Unlike
//! client-go, the reflector detects a restored etcd: a watch from a version that the server has not
//! reached yet is accepted, but reports no change up to that version.

mod absence;
mod list;
mod resume;

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use hyper::body::Bytes;
use jiff::Timestamp;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::backoff::random_between;
use super::error::Action;
use super::journal::{Journal, Snapshot};
use super::messages::{Metadata, RawObject, Status, WatchEvent, WatchEventType};
use super::transport::{self, Interruption, Lines, Transport};
use super::{ApiError, Backoff, ErrorKind, Failure, Kind, Scope};

/// Reflector and subscriber yield to the other tasks of their thread after this number of objects.
const QUEUE_LENGTH: usize = 16;
/// When a server restarts, every node's watches expire at once. The resulting lists are spread out
/// by this much time per object.
const SPREAD_PER_OBJECT: Duration = Duration::from_micros(400);
/// Caps the spread, because no change takes effect while a list is delayed.
const MAX_SPREAD: Duration = Duration::from_secs(60);
/// The range of `timeoutSeconds` when pings can detect a dead connection. Same as client-go.
const LONG_WATCH: [Duration; 2] = [Duration::from_secs(300), Duration::from_secs(600)];
/// The range of `timeoutSeconds` with HTTP/1.1, where only the end of the watch shows that the
/// connection is alive.
const SHORT_WATCH: [Duration; 2] = [Duration::from_secs(20), Duration::from_secs(25)];
/// A watch that ends sooner than this without an event counts as failed, as in client-go.
const MIN_WATCH: Duration = Duration::from_secs(1);

/// What a reflector sends to its subscription.
#[derive(Debug)]
pub(super) enum Message {
    /// etcd was restored from a backup.
    Restored,
    /// The watch has broken or expired, so changes do not arrive.
    Interrupted,
    /// A watch has lasted for [`MIN_WATCH`], long enough to deliver the changes made before it
    /// started.
    CaughtUp,
    Listing(Scope),
    /// An object of the current list.
    Listed(RawObject),
    Synced {
        scope: Scope,
        version: u64,
    },
    /// The watch reported a new or modified object.
    Changed(RawObject),
    /// The watch reported a deletion.
    Deleted(RawObject),
    /// There was no further change up to this version.
    Bookmark(u64),
}

/// The subscription's ends of a reflector's channels. Dropping them stops the reflector.
#[derive(Debug)]
pub(super) struct ReflectorHandle {
    pub scope: watch::Sender<Option<Scope>>,
    pub queue: mpsc::Receiver<Message>,
    pub failure: watch::Receiver<Option<Failure>>,
}

/// What the reflectors of one client tell each other.
#[derive(Clone, Debug, Default)]
pub(super) struct Signals {
    /// etcd was restored from a backup.
    restored: watch::Sender<()>,
    /// The server is answering again after an interruption, so it may have been upgraded.
    reconnected: watch::Sender<()>,
}

pub(super) fn spawn(
    kind: Kind,
    transport: Transport,
    signals: Signals,
    journal: Option<Journal>,
) -> ReflectorHandle {
    let (scope, wanted) = watch::channel(None);
    let (sender, queue) = mpsc::channel(QUEUE_LENGTH);
    let (failure_sender, failure) = watch::channel(None);
    let reflector = Reflector {
        kind,
        transport,
        signals,
        queue: sender,
        stored: None,
        object_count: 0,
        version: String::new(),
        backoff: Backoff::default(),
        not_before: Instant::now(),
        failure: failure_sender,
    };
    tokio::spawn(reflector.run(wanted, journal));
    ReflectorHandle {
        scope,
        queue,
        failure,
    }
}

struct Reflector {
    kind: Kind,
    transport: Transport,
    signals: Signals,
    queue: mpsc::Sender<Message>,
    /// The content of the journal, until the first attempt to resume.
    stored: Option<Snapshot>,
    /// The number of objects in the scope, which determines how widely lists are spread.
    object_count: u32,
    /// The resource version of the last list, event or bookmark.
    version: String,
    backoff: Backoff,
    /// The end of the current back-off or `Retry-After`. A change of the scope does not shorten it.
    not_before: Instant,
    failure: watch::Sender<Option<Failure>>,
}

/// The states of the diagram above. Each method for a state returns the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Watch,
    CompareVersions,
    List,
}

impl Reflector {
    /// The task of the reflector, which ends with its subscription. Starts again with a list when
    /// the `wanted` scope changes, or when any reflector detects a restored backup.
    async fn run(mut self, mut wanted: watch::Receiver<Option<Scope>>, journal: Option<Journal>) {
        let mut restored = self.signals.restored.subscribe();
        if let Some(journal) = journal {
            self.stored = journal.open().await;
        }
        // `has_changed` fails when the subscription has been dropped. That also wakes up `changed`
        // below.
        while wanted.has_changed().is_ok() {
            let scope = wanted.borrow_and_update().clone();
            tokio::select! {
                biased;
                _ = wanted.changed() => {}
                _ = restored.changed() => {
                    self.version.clear();
                    self.stored = None;
                    self.send(Message::Restored).await;
                }
                never = self.follow(scope) => match never {},
            }
        }
    }

    /// Lists and watches the objects of a scope until [`Self::run`] cancels it. Without a scope, it
    /// only waits.
    async fn follow(&mut self, scope: Option<Scope>) -> Infallible {
        let Some(scope) = scope else {
            match std::future::pending::<Infallible>().await {}
        };
        let mut step = self.resume(&scope).await.unwrap_or(Step::List);
        loop {
            step = match step {
                Step::List => self.list(&scope).await,
                Step::Watch => self.watch(&scope).await,
                Step::CompareVersions => self.compare_versions(&scope).await,
            };
            if step != Step::Watch {
                self.send(Message::Interrupted).await;
            }
        }
    }

    /// Waits for space in the queue, so that a slow subscriber slows down its watch instead of
    /// accumulating objects.
    async fn send(&self, message: Message) {
        // An error means that the subscription was dropped, which `run` notices.
        let _ = self.queue.send(message).await;
    }

    /// The `timeoutSeconds` of a watch.
    fn watch_duration(&self) -> Duration {
        let [min, max] = if self.transport.has_pings() {
            LONG_WATCH
        } else {
            SHORT_WATCH
        };
        Duration::from_secs(random_between(min, max).as_secs())
    }

    /// Requests the changes after `version`, for `duration`.
    async fn open_watch(
        &self,
        scope: &Scope,
        version: &str,
        duration: Duration,
    ) -> Result<Lines, ApiError> {
        let timeout = duration.as_secs().to_string();
        let parameters = [
            ("watch", "true"),
            ("resourceVersion", version),
            ("allowWatchBookmarks", "true"),
            ("timeoutSeconds", &timeout),
        ];
        let target = self.target(scope, parameters);
        self.transport
            .watch(self.action("watch"), &target, duration)
            .await
    }

    /// Watches from the last known version, until the watch ends or fails.
    async fn watch(&mut self, scope: &Scope) -> Step {
        sleep_until(self.not_before).await;
        let duration = self.watch_duration();
        let end = Instant::now() + duration;
        match self.open_watch(scope, &self.version, duration).await {
            Ok(lines) => self.read_events(lines, end).await,
            Err(error) if error.kind == ErrorKind::Expired || self.is_absent(&error) => {
                self.delay_list();
                Step::List
            }
            Err(error) => {
                self.fail(error);
                Step::CompareVersions
            }
        }
    }

    /// Forwards the events of a watch until it ends. `end` is the time at which the server is to
    /// end the watch.
    ///
    /// A watch counts as working, and clears any failure, once it has lasted for [`MIN_WATCH`] or
    /// has advanced the version.
    async fn read_events(&mut self, mut lines: Lines, end: Instant) -> Step {
        let mut probation = pin!(sleep(MIN_WATCH));
        let mut has_worked = false;
        let first_version = self.version.clone();
        let interruption = loop {
            let line = tokio::select! {
                biased;
                () = &mut probation, if !has_worked => {
                    has_worked = true;
                    self.backoff.reset();
                    self.recover();
                    self.send(Message::CaughtUp).await;
                    continue;
                }
                line = lines.next() => line,
            };
            let applied = match line {
                Ok(line) => self.apply(&line).await,
                Err(Interruption::Oversized) => {
                    Err(self.action("watch").unreachable(Interruption::Oversized))
                }
                Err(interruption) => break interruption,
            };
            // A list follows, because a watch from the same version would fail in the same way.
            if let Err(error) = applied {
                if error.kind == ErrorKind::Expired {
                    self.delay_list();
                } else {
                    self.fail(error);
                }
                return Step::List;
            }
        };
        if self.version != first_version {
            self.backoff.reset();
            self.recover();
        }
        let is_on_time = Instant::now() + MIN_WATCH >= end;
        match interruption {
            Interruption::Ended if is_on_time => {
                // A proxy can withhold the headers of a quiet watch until its end.
                self.send(Message::CaughtUp).await;
                return Step::Watch;
            }
            Interruption::Idle => {
                self.send(Message::Interrupted).await;
                self.transport.discard_connection();
                return Step::Watch;
            }
            Interruption::Broken(_) if !has_worked => {
                self.fail(self.action("watch").unreachable(interruption));
            }
            // Not a failure yet: another server may take over.
            _ => self.pause(),
        }
        Step::CompareVersions
    }

    /// Decodes a line of a watch, and forwards its event. An `ERROR` event becomes the error.
    async fn apply(&mut self, line: &Bytes) -> Result<(), ApiError> {
        let action = self.action("watch");
        let invalid = |error| action.unreachable(format!("invalid event: {error}"));
        let event = WatchEvent::decode(line).map_err(invalid)?;
        if event.kind == WatchEventType::Error {
            let status: Status = serde_json::from_slice(&event.object).map_err(invalid)?;
            return Err(transport::refusal(action, &status));
        }
        self.forward(event).await;
        Ok(())
    }

    /// Sends an event to the subscription, and updates the version and the number of objects.
    async fn forward(&mut self, event: WatchEvent) {
        let Some(metadata) = self.metadata(&event.object) else {
            return;
        };
        if !metadata.resource_version.is_empty() {
            self.version.clone_from(&metadata.resource_version);
        }
        self.object_count = self.object_count.saturating_add_signed(event.kind.growth());
        let object = metadata.identify(self.kind.identity, event.object);
        let message = match event.kind {
            WatchEventType::Bookmark => Some(Message::Bookmark(metadata.version())),
            WatchEventType::Deleted => object.map(Message::Deleted),
            // `Added` or `Modified`: the callers do not forward an `ERROR` event.
            _ => object.map(Message::Changed),
        };
        if let Some(message) = message {
            self.send(message).await;
        }
    }

    /// After a broken watch, lists one object to check whether etcd was restored. A list without a
    /// resource version is a consistent read, so it returns the server's current version.
    async fn compare_versions(&mut self, scope: &Scope) -> Step {
        match self.fetch_page(scope, 1, None).await {
            Ok(page) => {
                self.detect_restore(&page.version).await;
                // The server may have been upgraded meanwhile, so the reflectors of absent kinds
                // ask for them again.
                self.signals.reconnected.send_replace(());
                Step::Watch
            }
            Err(error) if self.is_absent(&error) => Step::List,
            Err(error) => {
                self.fail(error);
                Step::CompareVersions
            }
        }
    }

    /// Never returns if `current` shows that a backup was restored: [`Self::run`] then restarts all
    /// reflectors. The others might not notice on their own, because the server's version may
    /// already have overtaken theirs again.
    async fn detect_restore(&self, current: &str) {
        // Non-numeric versions cannot be compared. `self.version` is empty before the first list.
        if let Ok(version) = current.parse::<u64>()
            && let Ok(last) = self.version.parse::<u64>()
            && version < last
        {
            tracing::warn!(
                version,
                "the API server's objects were restored from a backup: reading all of them again"
            );
            self.signals.restored.send_replace(());
            std::future::pending::<()>().await;
        }
    }

    /// Like [`Metadata::of`], but logs a warning if the metadata is invalid.
    fn metadata(&self, json: &[u8]) -> Option<Metadata> {
        let metadata = Metadata::of(json);
        if metadata.is_none() {
            tracing::warn!(
                "{}: an object without valid metadata is ignored",
                self.kind.plural()
            );
        }
        metadata
    }

    /// The path and the query of a request for the objects of `scope`.
    fn target<'a>(
        &self,
        scope: &Scope,
        parameters: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(parameters);
        if let Scope::Fields(selector) = scope {
            query.append_pair("fieldSelector", selector);
        }
        format!("{}?{}", self.kind.path, query.finish())
    }

    fn action(&self, verb: &'static str) -> Action<'static> {
        let resource = self.kind.plural();
        Action { verb, resource }
    }

    /// Delays the next request without reporting a failure.
    fn pause(&mut self) {
        self.not_before = Instant::now() + self.backoff.advance();
    }

    /// Delays the next list by a random time that grows with its size, so that the nodes do not all
    /// list at once.
    fn delay_list(&mut self) {
        self.pause();
        let spread = (SPREAD_PER_OBJECT * self.object_count).min(MAX_SPREAD);
        self.not_before += random_between(Duration::ZERO, spread);
    }

    /// Publishes a failure and backs off. A repetition of the previous problem is not logged.
    fn fail(&mut self, error: ApiError) {
        self.not_before = Instant::now() + self.backoff.advance_after(&error);
        let previous = self.failure.borrow().clone();
        let is_repeated = previous
            .as_ref()
            .is_some_and(|previous| previous.error.problem == error.problem);
        if !is_repeated {
            tracing::warn!("{error}");
        }
        let failure = match previous {
            Some(previous) => Failure {
                error,
                since: previous.since,
                attempts: previous.attempts.saturating_add(1),
            },
            None => Failure {
                error,
                since: Timestamp::now(),
                attempts: 1,
            },
        };
        self.failure.send_replace(Some(failure));
    }

    /// Clears the published failure, if any.
    fn recover(&self) {
        let was_failing = self.failure.borrow().is_some();
        if was_failing {
            self.failure.send_replace(None);
            tracing::info!("the API server answers for {} again", self.kind.plural());
        }
    }
}
