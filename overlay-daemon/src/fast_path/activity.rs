//! Whether the fast path saves more for a connection than its checks cost.

use std::time::{Duration, Instant};

/// The time over which packets are counted.
const WINDOW: Duration = Duration::from_secs(1);
/// The packets of both directions in a [`WINDOW`] that pay for one check: `BUSY` in `bpf/fast_path/replay.h`.
const BUSY: u64 = 16;
/// The fast packets that pay for an admission and for the checks at the end.
const WORTH_ADMISSION: u64 = 4 * BUSY;
/// With this, a burst that causes an admission costs much more than the admission.
const MAX_DOUBLINGS: u8 = 4;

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
    fast_at_admission: u64,
    /// The number of admissions in a row that have not paid. Each doubles the rate that the next one needs.
    pub doublings: u8,
}

impl Activity {
    pub fn new(now: Instant) -> Self {
        Self {
            packets: Packets::default(),
            window: (now, Packets::default()),
            fast_at_admission: 0,
            doublings: 0,
        }
    }

    pub fn admit(&mut self, now: Instant) {
        (self.window, self.fast_at_admission) = ((now, self.packets), self.packets.fast);
    }

    /// For an admitted connection, after an update of `packets`.
    pub fn stays_busy(&mut self, now: Instant) -> bool {
        let (start, before) = self.window;
        if now < start + WINDOW {
            return true;
        }
        self.window = (now, self.packets);
        if self.packets.fast.saturating_sub(before.fast)
            + u64::from(self.packets.slow.wrapping_sub(before.slow))
            >= BUSY
        {
            return true;
        }
        let has_paid = self.packets.fast >= self.fast_at_admission + WORTH_ADMISSION;
        self.doublings = if has_paid {
            0
        } else {
            MAX_DOUBLINGS.min(self.doublings + 1)
        };
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admissions_that_do_not_pay_need_ever_longer_bursts() {
        let mut now = Instant::now();
        let mut activity = Activity::new(now);
        let stay = |rates: &[u64]| {
            activity.admit(now);
            assert!(activity.stays_busy(now));
            for rate in rates {
                (now, activity.packets.fast) = (now + WINDOW, activity.packets.fast + rate);
                assert_eq!(activity.stays_busy(now), *rate >= BUSY);
            }
            activity.doublings
        };
        assert_eq!(
            [&[4][..], &[20, 4], &[0], &[0], &[0], &[50, 50, 4]].map(stay),
            [1, 2, 3, 4, 4, 0]
        );
    }
}
