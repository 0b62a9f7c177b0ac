//! Periodic timers that are aligned to fire together, so that an idle daemon wakes the CPU less
//! often.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep_until};

/// The common origin of all timers.
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns a timer that fires immediately, and then at multiples of `period` counted from the
/// origin that all timers share.
pub fn every(period: Duration) -> Interval {
    let mut ticks = interval_at(*START, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

/// Waits for the next tick of an [`every`] timer with this period.
pub async fn next(period: Duration) {
    let elapsed_periods = START.elapsed().as_nanos() / period.as_nanos().max(1);
    // The count saturates, which takes 136 years with a period of one second.
    let next_tick = u32::try_from(elapsed_periods + 1).unwrap_or(u32::MAX);
    sleep_until(*START + period.saturating_mul(next_tick)).await;
}

/// Waits until `deadline`, or forever if it is `None`.
pub async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
