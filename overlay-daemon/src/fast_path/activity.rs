//! Whether the fast path saves more for a connection than its checks cost.

use std::time::{Duration, Instant};

/// The time over which packets are counted.
const WINDOW: Duration = Duration::from_secs(1);
/// The packets of both directions in a [`WINDOW`] that pay for one check.
const BUSY: u64 = 16;

/// The packets of both directions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Packets {
    pub fast: u64,
    /// It wraps around.
    pub slow: u32,
}

#[derive(Debug)]
pub struct Activity {
    /// At the last check.
    pub packets: Packets,
    window: (Instant, Packets),
}

impl Activity {
    pub fn new(now: Instant) -> Self {
        Self {
            packets: Packets::default(),
            window: (now, Packets::default()),
        }
    }

    pub fn admit(&mut self, now: Instant) {
        self.window = (now, self.packets);
    }

    /// For an admitted connection, after an update of `packets`.
    pub fn stays_busy(&mut self, now: Instant) -> bool {
        let (start, before) = self.window;
        if now < start + WINDOW {
            return true;
        }
        self.window = (now, self.packets);
        self.packets.fast.saturating_sub(before.fast)
            + u64::from(self.packets.slow.wrapping_sub(before.slow))
            >= BUSY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_window_with_few_packets_is_calm() {
        let mut now = Instant::now();
        let mut activity = Activity::new(now);
        for (packets, is_busy) in [(100, true), (16, true), (15, false)] {
            assert!(activity.stays_busy(now + WINDOW / 2));
            (now, activity.packets.fast) = (now + WINDOW, activity.packets.fast + packets);
            assert_eq!(activity.stays_busy(now), is_busy);
        }
    }
}
