//! Limits the share of CPU time spent on rereading kernel state.

use std::time::{Duration, Instant};

use crate::system::clocks::cpu_time;

/// Decides when a read may be repeated. Wrap each read in [`Self::start`] and [`Self::finish`].
#[derive(Debug)]
pub struct Throttle {
    min_pause: Duration,
    /// The pause as a multiple of a read's CPU time.
    factor: u32,
    /// The CPU time of the previous read.
    last_cost: Duration,
    /// The earliest start of the next read.
    next: Instant,
}

/// A snapshot of the two clocks used to measure a read.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    time: Instant,
    /// The CPU time that this thread has used.
    cpu_time: Duration,
}

impl Throttle {
    pub fn new(min_pause: Duration, factor: u32) -> Self {
        Self {
            min_pause,
            factor,
            last_cost: Duration::ZERO,
            next: Instant::now(),
        }
    }

    /// Starts a read, returning the clocks to pass to [`Self::finish`]. Returns `None` during the
    /// pause.
    pub fn start(&self) -> Option<Clocks> {
        self.start_at(Instant::now())
    }

    fn start_at(&self, time: Instant) -> Option<Clocks> {
        if time < self.next {
            return None;
        }
        Some(Clocks {
            time,
            cpu_time: cpu_time(),
        })
    }

    /// Ends a read. The pause counts from its start.
    pub fn finish(&mut self, start: Clocks) {
        let cost = cpu_time().saturating_sub(start.cpu_time);
        self.next = start.time + self.record_cost(cost);
    }

    /// Records a read's CPU time and returns the pause. We use the cheaper of the last two reads,
    /// because a thread's CPU time can include interrupts and virtual machine stalls.
    fn record_cost(&mut self, cost: Duration) -> Duration {
        let cheaper = cost.min(self.last_cost);
        self.last_cost = cost;
        self.min_pause.max(cheaper * self.factor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_repeated_cost_lengthens_the_pause() {
        let mut throttle = Throttle::new(Duration::from_millis(100), 200);
        let pauses = [1, 1, 150, 1, 9, 9, 0].map(|cost| {
            throttle
                .record_cost(Duration::from_millis(cost))
                .as_millis()
        });
        assert_eq!(pauses, [100, 200, 200, 200, 200, 1800, 100]);
    }

    #[test]
    fn next_read_starts_a_pause_after_the_previous_start() {
        let pause = Duration::from_secs(100);
        let mut throttle = Throttle::new(pause, 200);
        let start = throttle.start().unwrap();
        assert!(!start.cpu_time.is_zero());
        throttle.finish(start);
        for (elapsed, may_start) in [(pause / 2, false), (pause, true), (2 * pause, true)] {
            assert_eq!(throttle.start_at(start.time + elapsed).is_some(), may_start);
        }
    }
}
