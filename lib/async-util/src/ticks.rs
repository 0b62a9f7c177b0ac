//! Periodic timers that expire at the same time, so that an idle daemon wakes up the CPU less often.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep_until};

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// A timer that expires immediately, and then at multiples of `period` since the first call of this function.
pub fn every(period: Duration) -> Interval {
    let mut ticks = interval_at(*START, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

/// Waits for a deadline, or forever without one.
pub async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
