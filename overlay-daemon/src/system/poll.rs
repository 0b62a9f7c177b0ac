//! Blocking waits for threads without a runtime.

use std::os::fd::BorrowedFd;
use std::time::Instant;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// Waits until a descriptor is readable, the deadline has passed, or a signal has arrived.
pub fn wait_readable<const N: usize>(descriptors: [BorrowedFd; N], deadline: Option<Instant>) {
    let timeout = deadline.map_or(PollTimeout::NONE, |deadline| {
        let left = deadline.saturating_duration_since(Instant::now());
        // Rounded down to milliseconds, poll(2) would return repeatedly during the last one.
        // The conversion fails only for a time beyond the maximum.
        PollTimeout::try_from(left.as_micros().div_ceil(1000)).unwrap_or(PollTimeout::MAX)
    });
    let mut descriptors = descriptors.map(|descriptor| PollFd::new(descriptor, PollFlags::POLLIN));
    // The only expected error is EINTR. Callers look for their events after any return.
    let _ = poll(&mut descriptors, timeout);
}
