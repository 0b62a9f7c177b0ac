//! Tracks consecutive failures and the backoff between retries.

use std::time::Duration;

use base::Backoff;
use jiff::Timestamp;
use rand::TryRng;
use rand::rngs::SysRng;

use super::error::Error;

const MIN_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct FailureStreak {
    /// The latest error.
    pub error: Error,
    pub since: Timestamp,
    pub count: u32,
    backoff: Backoff,
}

impl FailureStreak {
    /// Extends the `previous` streak with `error`, or starts a new one.
    pub fn after(previous: Option<Self>, error: Error) -> Self {
        let Some(mut streak) = previous else {
            return Self {
                error,
                since: Timestamp::now(),
                count: 1,
                backoff: Backoff::new(MIN_DELAY, MAX_DELAY),
            };
        };
        streak.error = error;
        streak.count = streak.count.saturating_add(1);
        streak.backoff.advance();
        streak
    }

    /// The delay before the next attempt: exponential backoff, randomly shortened by up to half
    /// because all nodes fail at the same time.
    pub fn delay(&self) -> Duration {
        // Without random numbers there is no jitter, which is harmless.
        let random = SysRng.try_next_u32().unwrap_or_default();
        let fraction = f64::from(random) / f64::from(u32::MAX);
        self.backoff.peek().mul_f64(0.5 + fraction / 2.0)
    }
}
