//! Timestamps that plugin calls can compare within one boot. An `Instant` can't be saved to a file.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

/// Reads `CLOCK_MONOTONIC`. Returns `None` if the system call fails.
pub fn monotonic() -> Option<Duration> {
    clock_gettime(ClockId::CLOCK_MONOTONIC)
        .ok()
        .map(Duration::from)
}
