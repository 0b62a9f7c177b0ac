//! The number of queries by result.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// What became of a query. The variants must be in the same order as [`LABELS`].
#[derive(Clone, Copy, Debug)]
pub enum Outcome {
    /// This node knows the name.
    Answered,
    /// The name does not exist.
    Missing,
    /// The query was forwarded, and another server responded.
    Forwarded,
    /// No server responded, or the other nodes' names are not known yet.
    Failed,
    /// The client is not part of the cluster.
    Refused,
    /// The client has too many connections or pending queries.
    Limited,
    /// The message is not a valid query.
    Malformed,
}

/// The values of the metric's label, in the order of [`Outcome`].
const LABELS: [&str; 7] = [
    "answered",
    "missing",
    "forwarded",
    "failed",
    "refused",
    "limited",
    "malformed",
];

/// A counter for each [`Outcome`]. Clones share their values.
#[derive(Clone, Debug, Default)]
pub struct QueryCounters(Arc<[AtomicU64; LABELS.len()]>);

impl QueryCounters {
    pub fn count(&self, outcome: Outcome) {
        self.0[outcome as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub fn values(&self) -> impl Iterator<Item = (&'static str, u64)> {
        LABELS
            .into_iter()
            .zip(self.0.iter().map(|count| count.load(Ordering::Relaxed)))
    }
}
