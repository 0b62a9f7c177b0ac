//! Delays between the attempts of a failing request.

use std::time::Duration;

use rand::TryRng;
use rand::rngs::SysRng;

use super::ApiError;

/// The same initial delay as client-go's reflector.
const FIRST_DELAY: Duration = Duration::from_millis(800);
/// client-go waits up to a minute. We retry sooner because pods with a policy cannot start in the
/// meantime.
const MAX_DELAY: Duration = Duration::from_secs(10);

/// Exponential back-off, with jitter so that the nodes do not retry simultaneously.
#[derive(Debug)]
pub struct Backoff(base::Backoff);

impl Default for Backoff {
    fn default() -> Self {
        Self(base::Backoff::new(FIRST_DELAY, MAX_DELAY))
    }
}

impl Backoff {
    /// Doubles the delay, and returns the time to wait after `error`: at least the server's
    /// `Retry-After`.
    pub fn advance_after(&mut self, error: &ApiError) -> Duration {
        self.advance().max(error.retry_after)
    }

    pub fn reset(&mut self) {
        self.0.reset();
    }

    /// A random time between half of the next delay and all of it.
    pub(super) fn advance(&mut self) -> Duration {
        let delay = self.0.advance();
        random_between(delay / 2, delay)
    }
}

pub(super) fn random_between(min: Duration, max: Duration) -> Duration {
    // Without a random number, the result is `min`, and only the jitter is lost.
    let random = SysRng.try_next_u32().unwrap_or_default();
    let fraction = f64::from(random) / f64::from(u32::MAX);
    min + max.saturating_sub(min).mul_f64(fraction)
}
