//! Tracks how complete and current the data from a watch is.

use k8s_client::{Event, Key};
use node_api::Problem;

/// Where the objects come from, in the order of increasing trust.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// The first list is incomplete.
    #[default]
    Pending,
    /// The first list is late, and there is no copy on disk.
    Overdue,
    /// The objects were loaded from disk and may be stale.
    Disk,
    /// The API server has listed the objects.
    ApiServer,
}

/// The state of the watch of one kind, or of several.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WatchProgress {
    pub origin: Origin,
    /// Why the watch is failing.
    pub problem: Option<Problem>,
}

impl WatchProgress {
    /// Records an event about the watch itself. For an event about an object, it returns the key
    /// and the new state, which is `None` after a deletion.
    pub fn apply<T>(&mut self, event: Event<T>) -> Option<(Key, Option<T>)> {
        match event {
            Event::Set { key, object, .. } => return Some((key, Some(object))),
            Event::Remove { key, .. } => return Some((key, None)),
            Event::Overdue => self.origin = Origin::Overdue,
            Event::Stored { .. } => self.origin = Origin::Disk,
            Event::Synced { .. } => self.origin = Origin::ApiServer,
            Event::Failed(failure) => self.problem = Some(failure.error.problem),
            Event::Recovered => self.problem = None,
            Event::Listing { .. } | Event::Restored => {}
        }
        None
    }

    /// Combines two kinds' progress, taking the less trusted origin and the first problem.
    pub fn and(&self, other: &Self) -> Self {
        Self {
            origin: self.origin.min(other.origin),
            problem: self.problem.as_ref().or(other.problem.as_ref()).cloned(),
        }
    }
}
