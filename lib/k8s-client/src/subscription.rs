//! One feature's view of a watch: decodes the objects into its model, and turns a new list into
//! changes.
//!
//! The reflector sends [`Message`]s with undecoded objects. [`Subscription::next`] translates each
//! into an [`Event`], and records it in the journal. At the end of a list, it removes the objects
//! that the list has not confirmed. If the first list is late, it sends the objects of the journal
//! meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use async_util::ticks;
use tokio::task::{JoinHandle, coop};
use tokio::time::Instant;

use super::journal::{Journal, Snapshot};
use super::kind::Presence;
use super::messages::RawObject;
use super::reflector::{Message, ReflectorHandle};
use super::{ErrorKind, Failure, Key, Resource, Scope};

/// How long to wait for the first complete list before falling back to the journal.
const OVERDUE_DELAY: Duration = Duration::from_secs(3);

/// A change of the objects, or of the state of their watch.
#[derive(Clone, Debug, PartialEq)]
pub enum Event<T> {
    /// A list begins. Until [`Event::Synced`], old and new objects are mixed.
    Listing { scope: Scope },
    /// An object was listed, added or changed.
    Set {
        key: Key,
        object: T,
        /// The resource version of the object; `None` within a list.
        version: Option<u64>,
    },
    /// An object was deleted, has left the scope, or is missing from a list.
    Remove {
        key: Key,
        /// The resource version of the deletion; `None` within a list.
        version: Option<u64>,
    },
    /// A list is complete. From now until the next [`Event::Listing`], the subscriber has exactly
    /// the objects of `scope`.
    Synced {
        scope: Scope,
        /// The highest resource version of the listed objects, or 0.
        version: u64,
    },
    /// An attempt to list or watch has failed. The known objects stay valid, and the failure has
    /// been logged.
    Failed(Failure),
    /// The failure is over.
    Recovered,
    /// No list was complete within three seconds after subscribing, so the objects of the journal
    /// have been sent. They may be outdated.
    Stored { scope: Scope },
    /// Sent instead of [`Event::Stored`] if there is no journal. At most one of the two is sent.
    Overdue,
    /// etcd was restored from a backup, so resource versions have decreased. [`Event::Listing`]
    /// follows.
    Restored,
}

/// A journal, and the encoder of the model.
#[derive(Debug)]
pub(super) struct Recorder<T> {
    pub journal: Journal,
    pub encode: fn(&T) -> serde_json::Result<Vec<u8>>,
}

/// The progress of replaying the journal while the first list is late.
#[derive(Debug)]
enum JournalReplay {
    Reading(JoinHandle<Option<Snapshot>>),
    Sending(Snapshot),
}

/// The events of one kind. The watch pauses while the subscriber does not read them.
#[derive(Debug)]
pub struct Subscription<T> {
    reflector: ReflectorHandle,
    recorder: Option<Recorder<T>>,
    replay: Option<JournalReplay>,
    /// Whether the subscriber has received [`Event::Failed`], and no [`Event::Recovered`] since.
    is_failing: bool,
    /// Whether changes may be missing from the messages so far. Unlike `is_failing`, this flag is
    /// cleared through the message queue, so it cannot be cleared before the missing changes
    /// arrive.
    is_behind: bool,
    /// The deadline for the first list; `None` once the list is complete or the deadline has
    /// passed.
    overdue_at: Option<Instant>,
    /// A message that results in several events, and has not produced all of them yet.
    unfinished: Option<Message>,
    /// The keys that the subscriber has, except those in `unconfirmed`.
    known: BTreeSet<Key>,
    /// The keys that the subscriber has, but that have not yet appeared in the current list.
    unconfirmed: BTreeSet<Key>,
    /// The highest resource version in the current list.
    highest_listed: u64,
}

impl<T: Resource> Subscription<T> {
    pub(super) fn new(reflector: ReflectorHandle, recorder: Option<Recorder<T>>) -> Self {
        Self {
            reflector,
            recorder,
            replay: None,
            is_failing: false,
            is_behind: true,
            overdue_at: Some(Instant::now() + OVERDUE_DELAY),
            unfinished: None,
            known: BTreeSet::new(),
            unconfirmed: BTreeSet::new(),
            highest_listed: 0,
        }
    }

    /// Sets the objects that the subscriber needs.
    pub fn set_scope(&mut self, scope: Scope) {
        // The first list cannot begin until a scope is set, so restart its deadline.
        let is_first_scope = self.reflector.scope.borrow().is_none();
        if is_first_scope && self.overdue_at.is_some() {
            self.overdue_at = Some(Instant::now() + OVERDUE_DELAY);
        }
        async_util::publish(&self.reflector.scope, Some(scope));
    }

    /// The next event. Cancel-safe.
    pub async fn next(&mut self) -> Event<T> {
        loop {
            if let Some(event) = self.advance().await {
                return event;
            }
        }
    }

    /// Like [`Self::next`], but may return without an event, in particular when the result of
    /// [`Self::is_current`] changes.
    pub async fn advance(&mut self) -> Option<Event<T>> {
        if let Some(message) = self.unfinished.take() {
            self.translate(message)
        } else if self.replay.is_some() {
            self.next_stored().await
        } else {
            self.receive().await
        }
    }

    /// Whether the subscriber is up to date with the API server and is still receiving changes.
    pub fn is_current(&self) -> bool {
        !self.is_behind && !self.is_failing
    }

    /// Waits for the reflector, or until the first list is late. `None` if there is no event for
    /// the subscriber.
    async fn receive(&mut self) -> Option<Event<T>> {
        tokio::select! {
            biased;
            () = ticks::until(self.overdue_at) => self.start_replay(),
            // This branch is disabled only if the reflector has exited.
            Ok(()) = self.reflector.failure.changed() => self.update_failure(),
            message = self.reflector.queue.recv() => match message {
                Some(message) => self.translate(message),
                // The client's runtime has shut down.
                None => std::future::pending().await,
            },
        }
    }

    /// Starts to read the journal, because the first list is late. Without a journal, returns
    /// [`Event::Overdue`].
    fn start_replay(&mut self) -> Option<Event<T>> {
        self.overdue_at = None;
        let Some(journal) = self.journal() else {
            return Some(Event::Overdue);
        };
        self.replay = Some(JournalReplay::Reading(journal.read()));
        None
    }

    /// Turns a change in the reflector's failure state into an event.
    fn update_failure(&mut self) -> Option<Event<T>> {
        let failure = self.reflector.failure.borrow_and_update().clone();
        let was_failing = self.is_failing;
        self.is_failing = failure.is_some();
        match failure {
            Some(failure) => {
                self.store_forbidden_kind_as_empty(&failure);
                Some(Event::Failed(failure))
            }
            None if was_failing => Some(Event::Recovered),
            None => None,
        }
    }

    /// Writes an empty journal for a custom kind that the daemon is forbidden to read. The role may
    /// never include that kind, and without a journal, a daemon that starts while the API server is
    /// down would wait for it.
    fn store_forbidden_kind_as_empty(&self, failure: &Failure) {
        if matches!(T::KIND.presence, Presence::ByDefinition(_))
            && failure.error.kind == ErrorKind::Forbidden
            && let Some(journal) = self.journal()
            && journal.is_blank()
        {
            // Version 0 prevents a later start from resuming a watch from this journal.
            journal.end_list(&self.known, Scope::All, 0);
        }
    }

    /// Advances the journal replay by one step: waits for the file to be read, sends one object, or
    /// finishes with [`Event::Stored`]. Skips objects that the subscriber already has.
    async fn next_stored(&mut self) -> Option<Event<T>> {
        coop::consume_budget().await;
        let snapshot = match self.replay.as_mut()? {
            JournalReplay::Reading(reading) => {
                // The task fails only if the runtime shuts down.
                let Ok(Some(snapshot)) = reading.await else {
                    self.replay = None;
                    return Some(Event::Overdue);
                };
                self.replay = Some(JournalReplay::Sending(snapshot));
                return None;
            }
            JournalReplay::Sending(snapshot) => snapshot,
        };
        let Some(raw) = snapshot.objects.pop() else {
            let scope = snapshot.checkpoint.scope.clone();
            self.replay = None;
            return Some(Event::Stored { scope });
        };
        if self.known.contains(&raw.key) || self.unconfirmed.contains(&raw.key) {
            return None;
        }
        // The stored object counts as unconfirmed, so that the list removes it if it no longer
        // exists.
        self.unconfirmed.insert(raw.key.clone());
        Some(Event::Set {
            object: decode(&raw)?,
            key: raw.key,
            version: None,
        })
    }

    /// Applies a message to the known keys and the journal, and returns its event, if it has one.
    fn translate(&mut self, message: Message) -> Option<Event<T>> {
        match message {
            Message::Restored => {
                self.is_behind = true;
                Some(Event::Restored)
            }
            Message::Interrupted => {
                self.is_behind = true;
                None
            }
            Message::CaughtUp => {
                self.is_behind = false;
                None
            }
            Message::Listing(scope) => Some(self.begin_list(scope)),
            Message::Synced { scope, version } => Some(self.end_list(scope, version)),
            Message::Listed(object) => {
                self.highest_listed = self.highest_listed.max(object.version);
                self.set(&object, None)
            }
            Message::Changed(object) => {
                let event = self.set(&object, Some(object.version));
                self.advance_journal(object.version);
                event
            }
            Message::Deleted(RawObject { key, version, .. }) => {
                let event = self.remove(key, version);
                self.advance_journal(version);
                Some(event)
            }
            Message::Bookmark(version) => {
                self.advance_journal(version);
                None
            }
        }
    }

    fn advance_journal(&self, version: u64) {
        if let Some(journal) = self.journal() {
            journal.advance(version);
        }
    }

    /// Marks all known objects as unconfirmed, until the list contains them.
    fn begin_list(&mut self, scope: Scope) -> Event<T> {
        if let Some(journal) = self.journal() {
            journal.begin_list();
        }
        self.unconfirmed.append(&mut self.known);
        self.highest_listed = 0;
        self.is_behind = true;
        Event::Listing { scope }
    }

    /// Removes one object that the list has not confirmed, and keeps the message for the next call.
    /// When none is left, returns [`Event::Synced`].
    fn end_list(&mut self, scope: Scope, version: u64) -> Event<T> {
        self.overdue_at = None;
        if let Some(key) = self.unconfirmed.pop_first() {
            self.unfinished = Some(Message::Synced { scope, version });
            return Event::Remove { key, version: None };
        }
        if let Some(journal) = self.journal() {
            // The journal gets the list's version, from which a watch can resume. The event gets
            // the version of the newest listed object.
            journal.end_list(&self.known, scope.clone(), version);
        }
        self.is_behind = false;
        Event::Synced {
            scope,
            version: self.highest_listed,
        }
    }

    /// Decodes and records an object. An object that does not fit the model produces no event but
    /// still counts as known, so the subscriber keeps its previous version.
    fn set(&mut self, raw: &RawObject, version: Option<u64>) -> Option<Event<T>> {
        let key = self.confirm(raw.key.clone());
        let object = decode(raw)?;
        if let Some(Recorder { journal, encode }) = &self.recorder {
            match encode(&object) {
                Ok(json) => journal.set(&key, raw.version, &json),
                Err(error) => tracing::warn!("{}: cannot store {key}: {error}", T::KIND.plural()),
            }
        }
        Some(Event::Set {
            key,
            object,
            version,
        })
    }

    fn remove(&mut self, key: Key, version: u64) -> Event<T> {
        self.known.remove(&key);
        if let Some(journal) = self.journal() {
            journal.remove(&key);
        }
        Event::Remove {
            key,
            version: Some(version),
        }
    }

    fn journal(&self) -> Option<&Journal> {
        self.recorder.as_ref().map(|recorder| &recorder.journal)
    }

    /// Marks a key as known. Returns the copy of the key that the subscriber already has, if any,
    /// so that both share one allocation.
    fn confirm(&mut self, key: Key) -> Key {
        if let Some(known) = self.known.get(&key) {
            return known.clone();
        }
        let key = self.unconfirmed.take(&key).unwrap_or(key);
        self.known.insert(key.clone());
        key
    }
}

/// Decodes an object into the model. Logs one that does not fit.
fn decode<T: Resource>(raw: &RawObject) -> Option<T> {
    serde_json::from_slice(&raw.json)
        .inspect_err(|error| {
            let plural = T::KIND.plural();
            let key = &raw.key;
            tracing::warn!("{plural}: this version of {key} is ignored: {error}");
        })
        .ok()
}
