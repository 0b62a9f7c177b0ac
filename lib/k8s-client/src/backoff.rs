//! Delays between the attempts of a failing request.

use std::time::Duration;

use rand::TryRng;
use rand::rngs::SysRng;

use super::ApiError;

/// As in client-go's reflector.
const FIRST_DELAY: Duration = Duration::from_millis(800);
/// client-go waits up to a minute, but no pod with a policy starts meanwhile.
const MAX_DELAY: Duration = Duration::from_secs(10);

/// Exponential back-off, with jitter so that the nodes do not retry simultaneously.
#[derive(Debug, Default)]
pub struct Backoff {
    previous: Duration,
}

impl Backoff {
    /// Doubles the delay, and returns the time to wait after `error`: at least the server's `Retry-After`.
    pub fn advance_after(&mut self, error: &ApiError) -> Duration {
        self.advance().max(error.retry_after)
    }

    /// Starts again with the shortest delay.
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    /// Doubles the delay up to its limit, and returns a random time between half of it and all of it.
    pub(super) fn advance(&mut self) -> Duration {
        self.previous = (self.previous * 2).clamp(FIRST_DELAY, MAX_DELAY);
        random_between(self.previous / 2, self.previous)
    }
}

pub(super) fn random_between(min: Duration, max: Duration) -> Duration {
    // Without a random number, the result is `min`, and only the jitter is lost.
    let random = SysRng.try_next_u32().unwrap_or_default();
    let fraction = f64::from(random) / f64::from(u32::MAX);
    min + max.saturating_sub(min).mul_f64(fraction)
}
