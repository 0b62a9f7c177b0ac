//! The names of all nodes, for lookups from any thread.

use std::ops::Deref;
use std::sync::{Arc, PoisonError, RwLock};

use names::Index;

/// The output of the feature: `state.shared::<Directory>()`. Clones share the content.
#[derive(Clone, Debug, Default)]
pub struct Directory(Arc<RwLock<Content>>);

/// What a [`Directory`] contains.
#[derive(Debug, Default)]
pub struct Content {
    /// The tables of this node and of its peers.
    pub index: Index,
    /// Whether a name that `index` lacks does not exist. It becomes true when the first table of each peer has arrived or is overdue.
    pub is_complete: bool,
}

impl Directory {
    /// A consistent view. It blocks changes, so it must not be held across an `await`.
    pub fn read(&self) -> impl Deref<Target = Content> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the content. Only this feature and tests do that.
    pub fn update<T>(&self, update: impl FnOnce(&mut Content) -> T) -> T {
        update(&mut self.0.write().unwrap_or_else(PoisonError::into_inner))
    }
}
