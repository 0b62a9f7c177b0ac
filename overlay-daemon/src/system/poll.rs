//! Blocking waits for threads without a runtime.

use std::os::fd::BorrowedFd;
use std::time::Instant;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// Waits until a descriptor is readable, the deadline has passed, or a signal has arrived.
pub fn wait_readable<const N: usize>(descriptors: [BorrowedFd; N], deadline: Option<Instant>) {
    let timeout = deadline.map_or(PollTimeout::NONE, |deadline| {
        let left = deadline.saturating_duration_since(Instant::now());
        // Round up, or poll(2) would spin during the last millisecond. The conversion only fails if
        // the timeout exceeds the maximum.
        PollTimeout::try_from(left.as_micros().div_ceil(1000)).unwrap_or(PollTimeout::MAX)
    });
    let mut descriptors = descriptors.map(|descriptor| PollFd::new(descriptor, PollFlags::POLLIN));
    // The only expected error is EINTR, and callers check for their events on every return anyway.
    let _ = poll(&mut descriptors, timeout);
}

/// Whether a descriptor is readable. A failed check counts as yes.
pub fn is_readable(descriptor: BorrowedFd) -> bool {
    poll(
        &mut [PollFd::new(descriptor, PollFlags::POLLIN)],
        PollTimeout::ZERO,
    ) != Ok(0)
}
