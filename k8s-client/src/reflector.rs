//! Lists and then watches one kind, as the reflector of client-go does (`tools/cache/reflector.go`).
//!
//! ```text
//!            last page             ended early, or broken
//!   ┌──► list ────────► watch ─────────────────────────────► compare versions
//!   │                    │ ▲ ▲── ended on time, or idle            │ │
//!   │                    │ └───────────────────────────────────────┘ │ not lower
//!   └────────────────────┴── 410 Gone ───────────────────────────────┘ lower: etcd was restored
//! ```
//!
//! A failed request is repeated after a back-off, in the same state and for the same page. Unlike client-go, the reflector detects a
//! restored etcd: a watch from a version that the server has not reached yet is accepted, but reports no change up to that version.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Bytes;
use jiff::Timestamp;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::backoff::random_between;
use super::error::Action;
use super::messages::{Metadata, Page, Status, WatchEvent, WatchEventType};
use super::subscribers::{Message, RawObject, Subscribers};
use super::transport::{self, ANSWER_TIMEOUT, Interruption, Lines, Transport};
use super::{ApiError, Backoff, ErrorKind, Failure, Kind, Scope};

/// The time until the server is asked again for an optional kind that it does not have.
const ABSENT_INTERVAL: Duration = Duration::from_secs(20);
/// The time limit of a list after a failure: an overloaded server may need longer for a page.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The range of `timeoutSeconds` where pings detect a dead connection. As in client-go.
const LONG_WATCH: [Duration; 2] = [Duration::from_secs(300), Duration::from_secs(600)];
/// The range of `timeoutSeconds` with HTTP/1.1, where only the end of the watch shows that the connection is alive.
const SHORT_WATCH: [Duration; 2] = [Duration::from_secs(20), Duration::from_secs(25)];
/// A watch that ends sooner, without an event, has not worked. As in client-go.
const MIN_WATCH: Duration = Duration::from_secs(1);

/// The ends of a reflector's channels that its subscriptions use. The reflector ends when all clones are dropped.
#[derive(Clone, Debug)]
pub(super) struct ReflectorHandle {
    pub subscribers: watch::Sender<Subscribers>,
    pub failure: watch::Receiver<Option<Failure>>,
}

/// Starts the reflector of `kind`. `restores` counts the restored backups that any reflector has detected.
pub(super) fn spawn(
    kind: Kind,
    transport: Transport,
    restores: watch::Sender<u64>,
) -> ReflectorHandle {
    let (subscribers, wanted) = watch::channel(Subscribers::default());
    let (failure_sender, failure) = watch::channel(None);
    let reflector = Reflector {
        kind,
        transport,
        restores,
        handled_restores: 0,
        subscribers: Subscribers::default(),
        version: String::new(),
        backoff: Backoff::default(),
        not_before: Instant::now(),
        failure: failure_sender,
    };
    tokio::spawn(reflector.run(wanted));
    ReflectorHandle {
        subscribers,
        failure,
    }
}

struct Reflector {
    kind: Kind,
    transport: Transport,
    restores: watch::Sender<u64>,
    handled_restores: u64,
    /// The subscribers at the beginning of the current list.
    subscribers: Subscribers,
    /// The resource version of the last list, event or bookmark.
    version: String,
    backoff: Backoff,
    /// The end of the current back-off or `Retry-After`. A change of the scope does not shorten it.
    not_before: Instant,
    failure: watch::Sender<Option<Failure>>,
}

/// What follows a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Watch,
    CompareVersions,
    List,
}

impl Reflector {
    /// Starts again with a list when the subscribers need one, or when any reflector detects a restored backup.
    async fn run(mut self, mut wanted: watch::Receiver<Subscribers>) {
        let mut restores = self.restores.subscribe();
        while wanted.has_changed().is_ok() {
            let subscribers = wanted.borrow_and_update().clone();
            self.subscribers = subscribers.clone();
            let count = *restores.borrow_and_update();
            if std::mem::replace(&mut self.handled_restores, count) != count {
                self.version.clear();
            }
            tokio::select! {
                biased;
                () = subscribers.outdated(&mut wanted) => {}
                _ = restores.changed() => {}
                never = self.follow() => match never {},
            }
        }
    }

    async fn follow(&mut self) -> Infallible {
        let Some(scope) = self.subscribers.scope() else {
            self.recover();
            return std::future::pending().await;
        };
        let mut step = Step::List;
        loop {
            step = match step {
                Step::List => self.list(&scope).await,
                Step::Watch => self.watch(&scope).await,
                Step::CompareVersions => self.compare_versions(&scope).await,
            };
        }
    }

    async fn list(&mut self, scope: &Scope) -> Step {
        let mut token: Option<String> = None;
        let mut has_failed = false;
        loop {
            let page = match self
                .page(scope, self.kind.page_size, token.as_deref())
                .await
            {
                Ok(page) => page,
                Err(error) if self.is_absent(&error) => {
                    self.recover();
                    self.begin_list(scope).await;
                    self.subscribers.send(Message::Synced(scope.clone())).await;
                    self.wait_for_definition(scope).await;
                    return Step::List;
                }
                Err(error) if error.kind == ErrorKind::Expired && token.is_some() => {
                    self.pause();
                    return Step::List;
                }
                Err(error) => {
                    self.fail(error);
                    has_failed = true;
                    continue;
                }
            };
            if token.is_none() {
                self.detect_restore(&page.version).await;
                self.begin_list(scope).await;
            }
            self.recover();
            for object in page
                .items
                .into_iter()
                .filter_map(|json| self.identify(json))
            {
                self.subscribers.send(Message::Listed(object)).await;
            }
            token = page.next;
            if token.is_none() {
                self.version = page.version;
                self.subscribers.send(Message::Synced(scope.clone())).await;
                // Otherwise the back-off belongs to watches that fail, and a list says nothing about those.
                if has_failed {
                    self.backoff.reset();
                }
                return Step::Watch;
            }
        }
    }

    async fn begin_list(&self, scope: &Scope) {
        let message = Message::Listing {
            scope: scope.clone(),
            restores: self.handled_restores,
        };
        self.subscribers.send(message).await;
    }

    fn is_absent(&self, error: &ApiError) -> bool {
        self.kind.is_optional && error.kind == ErrorKind::NotFound
    }

    /// Returns when the server answers anything but 404.
    async fn wait_for_definition(&mut self, scope: &Scope) {
        loop {
            sleep(ABSENT_INTERVAL).await;
            match self.page(scope, 1, None).await {
                Err(error) if self.is_absent(&error) => {}
                Err(error) => return self.fail(error),
                Ok(_) => return,
            }
        }
    }

    async fn page(&self, scope: &Scope, limit: u32, token: Option<&str>) -> Result<Page, ApiError> {
        sleep_until(self.not_before).await;
        let limit = limit.to_string();
        let parameters = [("limit", limit.as_str())]
            .into_iter()
            .chain(token.map(|token| ("continue", token)));
        let target = self.target(scope, parameters);
        let timeout = if self.failure.borrow().is_some() {
            RETRY_TIMEOUT
        } else {
            ANSWER_TIMEOUT
        };
        let action = self.action("list");
        let body = self.transport.get(action, &target, timeout).await?;
        Page::decode(&body).map_err(|error| action.unreachable(format!("invalid answer: {error}")))
    }

    async fn watch(&mut self, scope: &Scope) -> Step {
        sleep_until(self.not_before).await;
        let [min, max] = if self.transport.has_pings() {
            LONG_WATCH
        } else {
            SHORT_WATCH
        };
        let seconds = random_between(min, max).as_secs();
        let timeout = seconds.to_string();
        let parameters = [
            ("watch", "true"),
            ("resourceVersion", &self.version),
            ("allowWatchBookmarks", "true"),
            ("timeoutSeconds", &timeout),
        ];
        let target = self.target(scope, parameters);
        let duration = Duration::from_secs(seconds);
        let end = Instant::now() + duration;
        let opened = self
            .transport
            .watch(self.action("watch"), &target, duration);
        match opened.await {
            Ok(lines) => self.read_events(lines, end).await,
            Err(error) if error.kind == ErrorKind::Expired || self.is_absent(&error) => {
                self.pause();
                Step::List
            }
            Err(error) => {
                self.fail(error);
                Step::CompareVersions
            }
        }
    }

    /// `end` is the time at which the server is to end the watch.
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
            // A watch from the same version would fail in the same way.
            if let Err(error) = applied {
                if error.kind == ErrorKind::Expired {
                    self.pause();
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
        match interruption {
            Interruption::Ended if Instant::now() + MIN_WATCH >= end => return Step::Watch,
            Interruption::Idle => {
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

    async fn apply(&mut self, line: &Bytes) -> Result<(), ApiError> {
        let action = self.action("watch");
        let invalid = |error| action.unreachable(format!("invalid event: {error}"));
        let event = WatchEvent::decode(line).map_err(invalid)?;
        let message = match event.kind {
            WatchEventType::Added | WatchEventType::Modified => {
                Some(Message::Changed as fn(_) -> _)
            }
            WatchEventType::Deleted => Some(Message::Deleted as fn(_) -> _),
            WatchEventType::Bookmark => None,
            WatchEventType::Error => {
                let status: Status = serde_json::from_slice(&event.object).map_err(invalid)?;
                return Err(transport::refusal(action, &status));
            }
        };
        if let Some(object) = self.identify(event.object) {
            if !object.metadata.resource_version.is_empty() {
                self.version.clone_from(&object.metadata.resource_version);
            }
            if let Some(message) = message {
                self.subscribers.send(message(object)).await;
            }
        }
        Ok(())
    }

    /// A list without a resource version is a consistent read, so its version is the server's current one.
    async fn compare_versions(&mut self, scope: &Scope) -> Step {
        match self.page(scope, 1, None).await {
            Ok(page) => {
                self.detect_restore(&page.version).await;
                Step::Watch
            }
            Err(error) if self.is_absent(&error) => Step::List,
            Err(error) => {
                self.fail(error);
                Step::CompareVersions
            }
        }
    }

    /// Does not return if `current` shows a restored backup: [`Self::run`] then restarts all reflectors. The others may not detect it
    /// themselves, because the server's version can have passed theirs again.
    async fn detect_restore(&self, current: &str) {
        if let (Ok(version), Ok(last)) = (current.parse::<u64>(), self.version.parse::<u64>())
            && version < last
        {
            tracing::warn!(
                version,
                "the API server's objects were restored from a backup: reading all of them again"
            );
            self.restores.send_modify(|count| *count += 1);
            std::future::pending::<()>().await;
        }
    }

    fn identify(&self, json: Bytes) -> Option<Arc<RawObject>> {
        let Some(metadata) = Metadata::of(&json) else {
            let plural = self.kind.plural();
            tracing::warn!("{plural}: an object without valid metadata is ignored");
            return None;
        };
        Some(Arc::new(RawObject { metadata, json }))
    }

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
        self.not_before = Instant::now() + self.backoff.next_delay();
    }

    fn fail(&mut self, error: ApiError) {
        self.not_before = Instant::now() + self.backoff.after(&error);
        self.failure.send_modify(|failure| {
            let previous = failure.take();
            let previous = previous.as_ref();
            if previous.is_none_or(|previous| previous.error.problem != error.problem) {
                tracing::warn!("{error}");
            }
            *failure = Some(Failure {
                error,
                since: previous.map_or_else(Timestamp::now, |previous| previous.since),
                attempts: previous.map_or(1, |previous| previous.attempts.saturating_add(1)),
            });
        });
    }

    fn recover(&self) {
        if self
            .failure
            .send_if_modified(|failure| failure.take().is_some())
        {
            tracing::info!("the API server answers for {} again", self.kind.plural());
        }
    }
}
