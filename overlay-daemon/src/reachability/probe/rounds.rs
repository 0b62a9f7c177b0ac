//! Timing for address and path tests. Datagrams are sent in several rounds, so that a single lost
//! packet doesn't decide the result.

use std::time::{Duration, Instant};

/// The number of rounds after which a test without a reply has failed.
pub(super) const ROUNDS: u32 = 3;
/// The time between two rounds, and the wait for a reply after the last one.
pub(super) const ROUND_INTERVAL: Duration = Duration::from_millis(300);

/// The progress of one test.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rounds {
    sent: u32,
    next: Instant,
}

impl Rounds {
    /// A test whose first round is due at `start`.
    pub fn starting_at(start: Instant) -> Self {
        Self {
            sent: 0,
            next: start,
        }
    }

    pub fn sent(&self) -> u32 {
        self.sent
    }

    /// When the next round is due or, after the last one, the end of the test.
    pub fn deadline(&self) -> Instant {
        self.next
    }

    pub fn is_due(&self, now: Instant) -> bool {
        self.next <= now
    }

    /// Counts a round that is sent now, and schedules the next one.
    pub fn record_round(&mut self, now: Instant) {
        self.sent += 1;
        self.next = now + ROUND_INTERVAL;
    }

    /// Counts the latest round as the first one. The deadline stays.
    pub fn forget_earlier_rounds(&mut self) {
        self.sent = 1;
    }
}
