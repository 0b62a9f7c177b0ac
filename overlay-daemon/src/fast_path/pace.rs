//! Limits the share of the CPU that a repeated read of the kernel's state takes.

use std::time::{Duration, Instant};

use nix::time::ClockId;

/// When a read may be repeated.
#[derive(Debug)]
pub struct Pace {
    min_pause: Duration,
    /// The pause as a multiple of a read's CPU time.
    factor: u32,
    last_cost: Duration,
    next: Instant,
}

/// The start of a read.
#[derive(Clone, Copy, Debug)]
pub struct Start {
    time: Instant,
    cpu_time: Duration,
}

impl Pace {
    pub fn new(min_pause: Duration, factor: u32) -> Self {
        Self {
            min_pause,
            factor,
            last_cost: Duration::ZERO,
            next: Instant::now(),
        }
    }

    /// `None` during the pause.
    pub fn start(&self) -> Option<Start> {
        let time = Instant::now();
        (time >= self.next).then(|| Start {
            time,
            cpu_time: cpu_time(),
        })
    }

    pub fn finish(&mut self, start: Start) {
        self.next = start.time + self.pause_after(cpu_time().saturating_sub(start.cpu_time));
    }

    /// The cheaper one of the last two reads counts: a thread's CPU time can include interrupts and the stalls of a virtual machine.
    fn pause_after(&mut self, cost: Duration) -> Duration {
        let before = std::mem::replace(&mut self.last_cost, cost);
        self.min_pause.max(cost.min(before) * self.factor)
    }
}

fn cpu_time() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID
        .now()
        .map(Duration::from)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_repeated_cost_lengthens_the_pause() {
        let mut pace = Pace::new(Duration::from_millis(100), 200);
        let pauses = [1, 1, 150, 1, 9, 9, 0]
            .map(|cost| pace.pause_after(Duration::from_millis(cost)).as_millis());
        assert_eq!(pauses, [100, 200, 200, 200, 200, 1800, 100]);
    }
}
