//! One feature's view of a watch: decodes the objects into its model, and turns a new list into changes.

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

/// The time without a complete list after which the journal stands in for it.
const OVERDUE_DELAY: Duration = Duration::from_secs(3);

/// A change of the objects, or of the state of their watch.
#[derive(Clone, Debug, PartialEq)]
pub enum Event<T> {
    /// A list begins. Until [`Event::Synced`], old and new objects are mixed.
    Listing {
        /// The objects that are listed.
        scope: Scope,
    },
    /// An object was listed, added or changed.
    Set {
        /// The identity of the object.
        key: Key,
        /// Its current state.
        object: T,
        /// Its resource version; `None` within a list.
        version: Option<u64>,
    },
    /// An object was deleted, has left the scope, or is missing from a list.
    Remove {
        /// The identity of the object.
        key: Key,
        /// The resource version of the deletion; `None` within a list.
        version: Option<u64>,
    },
    /// A list is complete. From now until the next [`Event::Listing`], the subscriber has exactly the objects of `scope`.
    Synced {
        /// The objects that were listed.
        scope: Scope,
        /// The highest resource version of the listed objects, or 0.
        version: u64,
    },
    /// An attempt to list or watch has failed. The known objects stay valid, and the failure has been logged.
    Failed(Failure),
    /// The failure is over.
    Recovered,
    /// No list was complete within three seconds after subscribing, so the objects of the journal have been sent. They may be outdated.
    Stored {
        /// The objects that the journal has.
        scope: Scope,
    },
    /// In place of [`Event::Stored`] if there is no journal. At most one of the two is sent.
    Overdue,
    /// etcd was restored from a backup, so resource versions have decreased. [`Event::Listing`] follows.
    Restored,
}

/// A journal, and the encoder of the model.
pub(super) type Recorder<T> = (Journal, fn(&T) -> serde_json::Result<Vec<u8>>);

/// How the journal stands in for a late list.
#[derive(Debug)]
enum StandIn {
    Reading(JoinHandle<Option<Snapshot>>),
    Sending(Snapshot),
}

/// The events of one kind. The watch pauses while the subscriber does not read them.
#[derive(Debug)]
pub struct Subscription<T> {
    reflector: ReflectorHandle,
    recorder: Option<Recorder<T>>,
    stand_in: Option<StandIn>,
    is_failing: bool,
    overdue_at: Option<Instant>,
    /// A message that results in several events, and has not produced all of them yet.
    unfinished: Option<Message>,
    /// The keys that the subscriber has, except those in `unconfirmed`.
    known: BTreeSet<Key>,
    /// The keys that the subscriber has and the current list has not contained so far.
    unconfirmed: BTreeSet<Key>,
    highest_listed: u64,
}

impl<T: Resource> Subscription<T> {
    pub(super) fn new(reflector: ReflectorHandle, recorder: Option<Recorder<T>>) -> Self {
        Self {
            reflector,
            recorder,
            stand_in: None,
            is_failing: false,
            overdue_at: Some(Instant::now() + OVERDUE_DELAY),
            unfinished: None,
            known: BTreeSet::new(),
            unconfirmed: BTreeSet::new(),
            highest_listed: 0,
        }
    }

    /// Sets the objects that the subscriber needs.
    pub fn set_scope(&mut self, scope: Scope) {
        if self.reflector.scope.borrow().is_none() {
            self.overdue_at = self.overdue_at.map(|_| Instant::now() + OVERDUE_DELAY);
        }
        async_util::publish(&self.reflector.scope, Some(scope));
    }

    /// Declares the objects that the subscriber has from elsewhere, so that the first list removes those that no longer exist.
    pub fn assume_known(&mut self, keys: impl IntoIterator<Item = Key>) {
        self.unconfirmed
            .extend(keys.into_iter().filter(|key| !self.known.contains(key)));
    }

    /// The next event. Cancel-safe.
    pub async fn next(&mut self) -> Event<T> {
        loop {
            let event = if let Some(message) = self.unfinished.take() {
                self.translate(message)
            } else if self.stand_in.is_some() {
                self.next_stored().await
            } else {
                self.receive().await
            };
            if let Some(event) = event {
                return event;
            }
        }
    }

    async fn receive(&mut self) -> Option<Event<T>> {
        tokio::select! {
            biased;
            () = ticks::until(self.overdue_at) => {
                self.overdue_at = None;
                self.stand_in = self.journal().map(|journal| StandIn::Reading(journal.read()));
                self.stand_in.is_none().then_some(Event::Overdue)
            }
            Ok(()) = self.reflector.failure.changed() => {
                let failure = self.reflector.failure.borrow_and_update().clone();
                self.note_failure(failure.as_ref());
                let was_failing = std::mem::replace(&mut self.is_failing, failure.is_some());
                failure.map(Event::Failed).or(was_failing.then_some(Event::Recovered))
            }
            message = self.reflector.queue.recv() => match message {
                Some(message) => self.translate(message),
                // The runtime of the client has ended.
                None => std::future::pending().await,
            },
        }
    }

    /// A role may lack a custom kind for good. Without an empty journal, a start without the API server would wait for that kind.
    fn note_failure(&self, failure: Option<&Failure>) {
        if matches!(T::KIND.presence, Presence::ByDefinition(_))
            && failure.is_some_and(|failure| failure.error.kind == ErrorKind::Forbidden)
            && let Some(journal) = self.journal().filter(|journal| journal.is_blank())
        {
            journal.end_list(&self.known, Scope::All, 0);
        }
    }

    /// Leaves out the objects that the server has already sent.
    async fn next_stored(&mut self) -> Option<Event<T>> {
        coop::consume_budget().await;
        let snapshot = match self.stand_in.as_mut()? {
            StandIn::Reading(reading) => {
                self.stand_in = reading.await.ok().flatten().map(StandIn::Sending);
                return self.stand_in.is_none().then_some(Event::Overdue);
            }
            StandIn::Sending(snapshot) => snapshot,
        };
        let Some(raw) = snapshot.objects.pop() else {
            let scope = snapshot.checkpoint.scope.clone();
            self.stand_in = None;
            return Some(Event::Stored { scope });
        };
        if self.known.contains(&raw.key) || !self.unconfirmed.insert(raw.key.clone()) {
            return None;
        }
        Some(Event::Set {
            object: decode(&raw)?,
            key: raw.key,
            version: None,
        })
    }

    fn translate(&mut self, message: Message) -> Option<Event<T>> {
        let (event, version) = match message {
            Message::Restored => return Some(Event::Restored),
            Message::Listing(scope) => return Some(self.begin_list(scope)),
            Message::Synced { scope, version } => return Some(self.end_list(scope, version)),
            Message::Listed(object) => {
                self.highest_listed = self.highest_listed.max(object.version);
                return self.set(&object, None);
            }
            Message::Changed(object) => (self.set(&object, Some(object.version)), object.version),
            Message::Deleted(RawObject { key, version, .. }) => {
                (Some(self.remove(key, version)), version)
            }
            Message::Bookmark(version) => (None, version),
        };
        if let Some(journal) = self.journal() {
            journal.advance(version);
        }
        event
    }

    fn begin_list(&mut self, scope: Scope) -> Event<T> {
        if let Some(journal) = self.journal() {
            journal.begin_list();
        }
        self.unconfirmed.append(&mut self.known);
        self.highest_listed = 0;
        Event::Listing { scope }
    }

    fn end_list(&mut self, scope: Scope, version: u64) -> Event<T> {
        self.overdue_at = None;
        if let Some(key) = self.unconfirmed.pop_first() {
            self.unfinished = Some(Message::Synced { scope, version });
            return Event::Remove { key, version: None };
        }
        if let Some(journal) = self.journal() {
            journal.end_list(&self.known, scope.clone(), version);
        }
        Event::Synced {
            scope,
            version: self.highest_listed,
        }
    }

    /// An object that does not fit the model counts as known, so that its previous version stays in force.
    fn set(&mut self, raw: &RawObject, version: Option<u64>) -> Option<Event<T>> {
        let key = self.confirm(raw.key.clone());
        let object = decode(raw)?;
        if let Some((journal, encode)) = &self.recorder
            && let Ok(json) = encode(&object)
        {
            journal.set(&key, raw.version, &json);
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
        self.recorder.as_ref().map(|(journal, _)| journal)
    }

    /// Returns the allocation of the key that the subscriber already has, if any.
    fn confirm(&mut self, key: Key) -> Key {
        if let Some(known) = self.known.get(&key) {
            return known.clone();
        }
        let key = self.unconfirmed.take(&key).unwrap_or(key);
        self.known.insert(key.clone());
        key
    }
}

fn decode<T: Resource>(raw: &RawObject) -> Option<T> {
    serde_json::from_slice(&raw.json)
        .inspect_err(|error| {
            let (plural, key) = (T::KIND.plural(), &raw.key);
            tracing::warn!("{plural}: this version of {key} is ignored: {error}");
        })
        .ok()
}
