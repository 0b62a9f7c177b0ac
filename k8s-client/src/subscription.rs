//! One feature's view of a watch: decodes the objects into its model, and turns a new list into changes.

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::time::Duration;

use tasks::ticks;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::reflector::ReflectorHandle;
use super::subscribers::{Message, RawObject, Subscriber};
use super::{Failure, Key, Resource, Scope};

/// The time without a complete list after which [`Event::Overdue`] is sent.
const OVERDUE_DELAY: Duration = Duration::from_secs(3);
/// Reflector and subscriber yield to the other tasks of their thread after this number of objects.
const QUEUE_LENGTH: usize = 16;

/// A change of the objects, or of the state of their watch.
#[derive(Clone, Debug, PartialEq)]
pub enum Event<T> {
    /// A list begins. Until [`Event::Synced`], old and new objects are mixed.
    Listing {
        /// The widest scope of all subscribers.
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
        /// The widest scope of all subscribers.
        scope: Scope,
        /// The highest resource version of the listed objects, or 0.
        version: u64,
    },
    /// An attempt to list or watch has failed. The known objects stay valid, and the failure has been logged.
    Failed(Failure),
    /// The failure is over.
    Recovered,
    /// No list was complete within three seconds after subscribing: use the copy on disk. Sent at most once.
    Overdue,
    /// etcd was restored from a backup, so resource versions have decreased. [`Event::Listing`] follows.
    Restored,
}

/// The events of one kind for one subscriber. The watch pauses while a subscriber does not read them.
#[derive(Debug)]
pub struct Subscription<T> {
    reflector: ReflectorHandle,
    sender: mpsc::Sender<Message>,
    queue: mpsc::Receiver<Message>,
    failure: watch::Receiver<Option<Failure>>,
    is_failing: bool,
    overdue_at: Option<Instant>,
    /// A message that results in several events, and has not produced all of them yet.
    unfinished: Option<Message>,
    restores: Option<u64>,
    /// The keys that the subscriber has, except those in `unconfirmed`.
    known: BTreeSet<Key>,
    /// The keys that the subscriber has and the current list has not contained so far.
    unconfirmed: BTreeSet<Key>,
    highest_listed: u64,
    model: PhantomData<fn() -> T>,
}

impl<T: Resource> Subscription<T> {
    pub(super) fn new(reflector: ReflectorHandle) -> Self {
        let (sender, queue) = mpsc::channel(QUEUE_LENGTH);
        let mut failure = reflector.failure.clone();
        failure.mark_changed();
        Self {
            reflector,
            sender,
            queue,
            failure,
            is_failing: false,
            overdue_at: Some(Instant::now() + OVERDUE_DELAY),
            unfinished: None,
            restores: None,
            known: BTreeSet::new(),
            unconfirmed: BTreeSet::new(),
            highest_listed: 0,
            model: PhantomData,
        }
    }

    /// Sets the objects that this subscriber needs. It also receives those that only other subscribers need.
    pub fn set_scope(&self, scope: Scope) {
        let queue = self.sender.clone();
        self.reflector
            .subscribers
            .send_modify(|subscribers| subscribers.insert(Subscriber { queue, scope }));
    }

    /// Declares the objects of a copy on disk, so that the first list removes those that no longer exist.
    pub fn assume_known(&mut self, keys: impl IntoIterator<Item = Key>) {
        self.unconfirmed
            .extend(keys.into_iter().filter(|key| !self.known.contains(key)));
    }

    /// The next event. Cancel-safe.
    pub async fn next(&mut self) -> Event<T> {
        loop {
            let event = if let Some(message) = self.unfinished.take() {
                self.translate(message)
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
                Some(Event::Overdue)
            }
            Ok(()) = self.failure.changed() => {
                let failure = self.failure.borrow_and_update().clone();
                let was_failing = std::mem::replace(&mut self.is_failing, failure.is_some());
                failure.map(Event::Failed).or(was_failing.then_some(Event::Recovered))
            }
            // `self.sender` keeps the queue open.
            message = self.queue.recv() => self.translate(message?),
        }
    }

    fn translate(&mut self, message: Message) -> Option<Event<T>> {
        match message {
            Message::Listing { scope, restores } => {
                if self
                    .restores
                    .replace(restores)
                    .is_some_and(|seen| seen != restores)
                {
                    self.unfinished = Some(Message::Listing { scope, restores });
                    return Some(Event::Restored);
                }
                self.unconfirmed.append(&mut self.known);
                self.highest_listed = 0;
                Some(Event::Listing { scope })
            }
            Message::Listed(object) => {
                self.highest_listed = self.highest_listed.max(version(&object));
                self.set(&object, None)
            }
            Message::Synced(scope) => {
                self.overdue_at = None;
                if let Some(key) = self.unconfirmed.pop_first() {
                    self.unfinished = Some(Message::Synced(scope));
                    return Some(Event::Remove { key, version: None });
                }
                let version = self.highest_listed;
                Some(Event::Synced { scope, version })
            }
            Message::Changed(object) => self.set(&object, Some(version(&object))),
            Message::Deleted(object) => {
                let key = object.metadata.key(T::KIND.identity)?;
                self.known.remove(&key);
                let version = Some(version(&object));
                Some(Event::Remove { key, version })
            }
        }
    }

    /// An object that does not fit the model counts as known, so that its previous version stays in force.
    fn set(&mut self, raw: &RawObject, version: Option<u64>) -> Option<Event<T>> {
        let key = self.confirm(raw.metadata.key(T::KIND.identity)?);
        let object = serde_json::from_slice(&raw.json)
            .inspect_err(|error| {
                let (plural, name) = (T::KIND.plural(), &raw.metadata);
                tracing::warn!("{plural}: this version of {name} is ignored: {error}");
            })
            .ok()?;
        Some(Event::Set {
            key,
            object,
            version,
        })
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

impl<T> Drop for Subscription<T> {
    fn drop(&mut self) {
        self.reflector
            .subscribers
            .send_modify(|subscribers| subscribers.remove(&self.sender));
    }
}

fn version(object: &RawObject) -> u64 {
    object.metadata.resource_version.parse().unwrap_or_default()
}
