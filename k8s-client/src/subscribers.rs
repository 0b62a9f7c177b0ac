//! The subscribers of one watch, as its reflector sees them.

use std::sync::Arc;

use hyper::body::Bytes;
use tokio::sync::{mpsc, watch};

use super::Scope;
use super::messages::Metadata;

/// What a reflector sends to its subscribers.
#[derive(Clone, Debug)]
pub(super) enum Message {
    /// A list begins. `restores` counts the restored backups that the client has detected.
    Listing {
        scope: Scope,
        restores: u64,
    },
    Listed(Arc<RawObject>),
    Synced(Scope),
    Changed(Arc<RawObject>),
    Deleted(Arc<RawObject>),
}

#[derive(Debug)]
pub(super) struct RawObject {
    pub metadata: Metadata,
    pub json: Bytes,
}

/// A subscription that has a scope.
#[derive(Clone, Debug)]
pub(super) struct Subscriber {
    pub queue: mpsc::Sender<Message>,
    pub scope: Scope,
}

/// All subscribers of a watch.
#[derive(Clone, Debug, Default)]
pub(super) struct Subscribers(Vec<Subscriber>);

impl Subscribers {
    /// Adds a subscriber, or changes its scope.
    pub fn insert(&mut self, subscriber: Subscriber) {
        self.remove(&subscriber.queue);
        self.0.push(subscriber);
    }

    pub fn remove(&mut self, queue: &mpsc::Sender<Message>) {
        self.0.retain(|other| !other.queue.same_channel(queue));
    }

    /// The widest scope; `None` without subscribers.
    pub fn scope(&self) -> Option<Scope> {
        self.0
            .iter()
            .map(|subscriber| subscriber.scope.clone())
            .reduce(Scope::union)
    }

    /// Waits for space in each queue, so that a slow subscriber slows down the watch instead of accumulating objects.
    pub async fn send(&self, message: Message) {
        for subscriber in &self.0 {
            // An error means that the subscription was dropped.
            let _ = subscriber.queue.send(message.clone()).await;
        }
    }

    /// Returns when a new list is needed: for another scope, or for a new subscriber, because objects are not cached.
    pub async fn outdated(&self, current: &mut watch::Receiver<Self>) {
        let is_known = |new: &Subscriber| {
            self.0
                .iter()
                .any(|known| known.queue.same_channel(&new.queue))
        };
        // An error means that the client was dropped, which the caller notices.
        let _ = current
            .wait_for(|current| current.scope() != self.scope() || !current.0.iter().all(is_known))
            .await;
    }
}
