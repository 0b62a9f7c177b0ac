//! Decides whether a connection is busy enough for the fast path to save more than its checks cost.

use std::time::{Duration, Instant};

use super::maps::Observation;

/// The time over which packets are counted.
const WINDOW: Duration = Duration::from_secs(1);
/// The packets per [`WINDOW`], in both directions together, that make one check worthwhile.
const BUSY: u64 = 16;

/// A connection's packet counts, summed over both directions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Packets {
    pub fast: u64,
    /// The counter wraps around.
    pub slow: u32,
}

impl Packets {
    pub fn of([original, reply]: &[Observation; 2]) -> Self {
        Self {
            fast: original.fast_packets + reply.fast_packets,
            slow: original.slow_packets.wrapping_add(reply.slow_packets),
        }
    }

    /// The number of packets on both paths since the counters had the values `earlier`.
    fn since(self, earlier: Self) -> u64 {
        let fast = self.fast.saturating_sub(earlier.fast);
        let slow = self.slow.wrapping_sub(earlier.slow);
        fast + u64::from(slow)
    }
}

/// Counts the packets of a connection in windows of at least [`WINDOW`].
#[derive(Debug)]
pub struct Activity {
    /// The counters at the last check.
    packets: Packets,
    window_start: Instant,
    packets_at_start: Packets,
}

impl Activity {
    pub fn new(now: Instant) -> Self {
        Self {
            packets: Packets::default(),
            window_start: now,
            packets_at_start: Packets::default(),
        }
    }

    /// Stores the current counters, and returns the previous check's.
    pub fn replace_packets(&mut self, packets: Packets) -> Packets {
        std::mem::replace(&mut self.packets, packets)
    }

    pub fn start_window(&mut self, now: Instant) {
        self.window_start = now;
        self.packets_at_start = self.packets;
    }

    /// Returns whether the connection counts as busy. It always does until the window is over. The
    /// window is then judged by the stored counters, and a new one starts.
    pub fn evaluate_window(&mut self, now: Instant) -> bool {
        if now < self.window_start + WINDOW {
            return true;
        }
        let count = self.packets.since(self.packets_at_start);
        self.start_window(now);
        count >= BUSY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_window_with_few_packets_is_idle() {
        let mut now = Instant::now();
        let mut activity = Activity::new(now);
        for (packets, is_busy) in [(100, true), (16, true), (15, false)] {
            assert!(activity.evaluate_window(now + WINDOW / 2));
            now += WINDOW;
            activity.packets.fast += packets;
            assert_eq!(activity.evaluate_window(now), is_busy);
        }
    }

    #[test]
    fn both_directions_and_paths_count_across_a_wrap_around() {
        let packets = |fast_packets, slow_packets| {
            let direction = Observation {
                fast_packets,
                slow_packets,
                ..Observation::default()
            };
            Packets::of(&[direction; 2])
        };
        assert_eq!(packets(5, 3), Packets { fast: 10, slow: 6 });
        assert_eq!(packets(5, 3).since(packets(1, u32::MAX)), 16);
    }
}
