//! Consecutive failures, and the pause after them.

use std::time::Duration;

use jiff::Timestamp;
use rand::TryRng;
use rand::rngs::SysRng;

use super::error::Error;

const MIN_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Failure {
    /// The latest error.
    pub error: Error,
    pub since: Timestamp,
    pub count: u32,
}

impl Failure {
    pub fn after(previous: Option<Self>, error: Error) -> Self {
        let (since, count) =
            previous.map_or_else(|| (Timestamp::now(), 0), |it| (it.since, it.count));
        Self {
            error,
            since,
            count: count.saturating_add(1),
        }
    }

    /// Exponential back-off with jitter, because all nodes fail at the same time.
    pub fn delay(&self) -> Duration {
        let delay = (MIN_DELAY * 2_u32.pow((self.count - 1).min(6))).min(MAX_DELAY);
        let random = SysRng.try_next_u32().unwrap_or_default();
        delay.mul_f64(0.5 + f64::from(random) / f64::from(u32::MAX) / 2.0)
    }
}
