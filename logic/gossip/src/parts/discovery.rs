//! Schedules attempts to contact absent nodes. A node without peers starts with short intervals.

use std::time::Duration;

use base::Backoff;
use rand::{Rng, RngExt};

use crate::interface::Time;
use crate::swim::Swim;

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct DiscoveryTimer {
    due: Duration,
    pauses_while_alone: Backoff,
}

impl DiscoveryTimer {
    pub fn new(now: Time) -> Self {
        Self {
            due: now.monotonic,
            pauses_while_alone: Backoff::new(FIRST_PAUSE, MAX_PAUSE),
        }
    }

    pub fn next_tick(&self) -> Duration {
        self.due
    }

    pub fn make_due(&mut self, now: Time) {
        self.due = now.monotonic;
    }

    pub fn schedule_next(&mut self, swim: &Swim, rng: &mut impl Rng, now: Time) {
        let pause = if swim.is_alone() {
            self.pauses_while_alone.advance()
        } else {
            self.pauses_while_alone.reset();
            MAX_PAUSE
        };
        let jitter = rng.random_range(0.8..1.2);
        self.due = now.monotonic + pause.mul_f64(jitter);
    }
}
