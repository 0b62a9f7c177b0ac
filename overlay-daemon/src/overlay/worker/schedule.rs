//! Decides when the next pass is due. This state machine never reads the clock itself.
//!
//! ```text
//!                                  ┌──────┐
//!      ┌───────── new input ───────┤ WAIT ├─────── drift, 30 s after a resync, ──────┐
//!      │                           └──────┘        earlier if it was incomplete      │
//!      ▼                            ▲    ▲                                           ▼
//! ┌─────────────┐                   │    │                                      ┌────────┐
//! │ APPLY INPUT ├────── done ───────┘    └───────────────── done ───────────────┤ RESYNC │
//! └──┬──────────┘                                                               └──┬─────┘
//!    │      ▲                                                                      │  ▲
//!    │      └─────────────── new input; preempts a resync at most once ────────────┘  │
//!    └────────────────────── an error, or no cached kernel state ─────────────────────┘
//! ```
//!
//! Input preempts a resync at most once, so that a flood of input cannot prevent repairs.

use std::fmt;
use std::ops::Range;
use std::time::{Duration, Instant};

/// The interval between periodic resyncs, which catch changes that cause no event, such as sysctl
/// writes.
pub(super) const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// The delay after an incomplete resync.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The minimum time between two passes, so that a burst of events or inputs causes one pass.
pub(super) const MIN_PASS_GAP: Duration = Duration::from_millis(50);
/// The longest gap after a resync. The gap is as long as the resync took, which limits CPU usage
/// during a flood of events, but drift must still be repaired within a second.
pub(super) const MAX_RESYNC_GAP: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Schedule {
    resync_at: Instant,
    resync: Resync,
    /// Drift causes no resync before this time.
    earliest_resync: Instant,
    /// No input is applied before this time.
    earliest_apply: Instant,
    has_new_input: bool,
    pass_gap: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Resync {
    pub reason: ResyncReason,
    /// Whether new input may interrupt it.
    pub is_preemptible: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResyncReason {
    Input,
    KernelEvent,
    Interval,
    Tunnels,
    Retry,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PassOutcome {
    InSync,
    /// In sync, but WireGuard handshakes are outstanding, or a peer is moving to or from WireGuard.
    /// The kernel sends no events for either, so resync after this delay.
    AwaitsTunnels(Duration),
    Incomplete,
    /// Interrupted by new input.
    Preempted,
}

impl Schedule {
    pub fn new(now: Instant) -> Self {
        Self {
            resync_at: now + RESYNC_INTERVAL,
            resync: Resync {
                reason: ResyncReason::Interval,
                is_preemptible: true,
            },
            earliest_resync: now,
            earliest_apply: now,
            has_new_input: false,
            pass_gap: Duration::ZERO,
        }
    }

    /// When the next pass is due.
    pub fn deadline(&self) -> Instant {
        if self.has_new_input {
            self.resync_at.min(self.earliest_apply)
        } else {
            self.resync_at
        }
    }

    /// Records that a new input has arrived. `pass_gap` is the minimum time between passes from now
    /// on.
    pub fn note_input(&mut self, pass_gap: Duration) {
        self.has_new_input = true;
        self.pass_gap = pass_gap;
    }

    /// Brings the next resync forward, because the kernel state may have changed.
    pub fn note_drift(&mut self) {
        // The resync waits for the end of a burst of inputs.
        let at = self.earliest_resync.max(self.earliest_apply);
        self.advance_resync(at, ResyncReason::KernelEvent);
    }

    pub fn is_input_due(&self, now: Instant) -> bool {
        self.has_new_input && now >= self.earliest_apply
    }

    /// Records the outcome of the apply-input pass that began at `start`, and schedules a resync if
    /// one is needed.
    pub fn finish_input(&mut self, start: Instant, outcome: PassOutcome) {
        self.has_new_input = false;
        self.earliest_apply = start + self.pass_gap;
        match outcome {
            PassOutcome::InSync => {}
            PassOutcome::AwaitsTunnels(delay) => {
                self.advance_resync(start + delay, ResyncReason::Tunnels);
            }
            PassOutcome::Incomplete | PassOutcome::Preempted => {
                self.plan_resync(start, ResyncReason::Input);
            }
        }
    }

    pub fn due_resync(&self, now: Instant) -> Option<Resync> {
        (now >= self.resync_at).then_some(self.resync)
    }

    /// Records the outcome of the resync that ran during `time`, and plans the next one. A resync
    /// applies the latest input, too.
    pub fn finish_resync(&mut self, time: Range<Instant>, outcome: PassOutcome) {
        self.has_new_input = false;
        self.resync.is_preemptible = outcome != PassOutcome::Preempted;
        let (delay, reason) = match outcome {
            // The resync stays due, and the next attempt cannot be preempted.
            PassOutcome::Preempted => return,
            PassOutcome::InSync => (RESYNC_INTERVAL, ResyncReason::Interval),
            PassOutcome::AwaitsTunnels(delay) => (delay, ResyncReason::Tunnels),
            PassOutcome::Incomplete => (RETRY_DELAY, ResyncReason::Retry),
        };
        let gap = (time.end - time.start).clamp(self.pass_gap, MAX_RESYNC_GAP);
        self.earliest_resync = time.end + gap;
        self.plan_resync(time.end + delay, reason);
    }

    /// Moves the next resync to `at`, unless it is due earlier.
    fn advance_resync(&mut self, at: Instant, reason: ResyncReason) {
        if at < self.resync_at {
            self.plan_resync(at, reason);
        }
    }

    fn plan_resync(&mut self, at: Instant, reason: ResyncReason) {
        self.resync_at = at;
        self.resync.reason = reason;
    }
}

impl fmt::Display for ResyncReason {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Self::Input => "the cached kernel state does not suffice for the input",
            Self::KernelEvent => "kernel event",
            Self::Interval => "interval",
            Self::Tunnels => "WireGuard lacks handshakes or a pair is changing its path",
            Self::Retry => "the last resync was incomplete",
        })
    }
}
