//! Limits how often the leader restores one Service's status.
//!
//! A controller that empties the status in response to each write would otherwise keep the API
//! server busy. The leader never gives up, because the Service would be left without an address.

use std::time::Duration;

use tokio::time::Instant;

/// How many writes go through without delay. k3s's ServiceLB empties the status whenever the
/// Service's endpoints change, and a rollout shouldn't have to wait.
pub const BURST: u32 = 30;
/// The time between two writes after the burst.
pub const INTERVAL: Duration = Duration::from_secs(1);

/// A token bucket of [`BURST`] writes, which gains one token per [`INTERVAL`].
pub struct RestoreLimit {
    /// When the bucket is full again.
    full_at: Instant,
}

impl RestoreLimit {
    pub fn new() -> Self {
        Self {
            full_at: Instant::now(),
        }
    }

    /// When the next token is available; `None` if the bucket has one.
    pub fn next_allowed(&self) -> Option<Instant> {
        let time = self.full_at.checked_sub(INTERVAL * (BURST - 1))?;
        (time > Instant::now()).then_some(time)
    }

    pub fn record(&mut self) {
        self.full_at = self.full_at.max(Instant::now()) + INTERVAL;
    }
}
