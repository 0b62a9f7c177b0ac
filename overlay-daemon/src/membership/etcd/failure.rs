//! Consecutive failures, and the pause after them.

use std::time::Duration;

use jiff::Timestamp;
use rand::TryRng;
use rand::rngs::SysRng;

use super::error::Error;

const MIN_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(5);
/// Enough to reach [`MAX_DELAY`], and too few to overflow.
const MAX_DOUBLINGS: u32 = 6;

#[derive(Debug)]
pub(super) struct FailureStreak {
    /// The latest error.
    pub error: Error,
    pub since: Timestamp,
    pub count: u32,
}

impl FailureStreak {
    /// Continues the streak with another error, or begins one.
    pub fn after(previous: Option<Self>, error: Error) -> Self {
        let since = previous
            .as_ref()
            .map_or_else(Timestamp::now, |previous| previous.since);
        let count = previous.map_or(0, |previous| previous.count);
        Self {
            error,
            since,
            count: count.saturating_add(1),
        }
    }

    /// The pause before the next attempt: exponential back-off, reduced by up to half at random, because all nodes fail
    /// at the same time.
    pub fn delay(&self) -> Duration {
        let doublings = (self.count - 1).min(MAX_DOUBLINGS);
        let delay = (MIN_DELAY * 2_u32.pow(doublings)).min(MAX_DELAY);
        // Without random numbers there is no jitter, which is harmless.
        let random = SysRng.try_next_u32().unwrap_or_default();
        let fraction = f64::from(random) / f64::from(u32::MAX);
        delay.mul_f64(0.5 + fraction / 2.0)
    }
}
