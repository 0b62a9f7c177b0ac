//! Clocks of this host.

use std::time::{Duration, SystemTime};

use nix::time::{ClockId, clock_gettime};

/// Time since boot, including suspend.
pub(crate) fn boot_time() -> Duration {
    read(ClockId::CLOCK_BOOTTIME)
}

/// Time since boot, excluding suspend.
pub(crate) fn monotonic_time() -> Duration {
    read(ClockId::CLOCK_MONOTONIC)
}

/// The CPU time that the calling thread has used.
pub(crate) fn cpu_time() -> Duration {
    read(ClockId::CLOCK_THREAD_CPUTIME_ID)
}

fn read(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    debug_assert!(time.is_ok(), "every supported kernel has {clock:?}");
    time.map(Duration::from).unwrap_or_default()
}

/// Wall-clock time since the Unix epoch, or zero if the clock is set to before the epoch.
pub(crate) fn wall_time() -> Duration {
    let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    wall.unwrap_or_default()
}

/// The kernel's unique id for the current boot. Returns `None` if it can't be read, which only
/// happens without `/proc`. The trailing newline is kept, because the ids stored in `sysctls.json`
/// include it.
pub fn boot_id() -> Option<String> {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()
}
