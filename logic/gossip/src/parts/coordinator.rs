//! Decides the next action for the node that coordinates a key rotation.

use std::collections::BTreeSet;
use std::time::Duration;

use super::roster::Roster;
use crate::interface::{AbsentNodes, RotationProgress, Time};
use crate::keyring::{DroppedKeys, RotationPhase, Step};
use crate::node::Liveness;
use crate::seal::Key;

/// Interval between two rounds of requests.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);
/// Limit on the requests per round, so that their replies fit in the socket buffer.
const MAX_REQUESTS: usize = 64;
/// How long to wait for in-flight datagrams encrypted with the old key.
const DRAIN_TIME: Duration = Duration::from_secs(1);
/// The rotation stalls if this much time passes without a new confirmation.
const TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub struct Coordinator {
    running: Option<RunningRotation>,
    progress: RotationProgress,
}

#[derive(Debug)]
struct RunningRotation {
    /// The new key, used if this node starts a rotation rather than continuing one.
    key: Key,
    absent: AbsentNodes,
    step: Option<Step>,
    /// Names of the nodes that have stored `step`.
    confirmed: BTreeSet<String>,
    last_progress: Duration,
    due: Duration,
}

/// The result of a round.
#[derive(Debug)]
pub enum RotationAction {
    /// Send the current step to the named members.
    Request(Vec<String>),
    /// Move this node's keyring to the next step.
    Advance(Step, DroppedKeys),
}

impl Coordinator {
    pub fn idle() -> Self {
        Self {
            running: None,
            progress: RotationProgress::Idle,
        }
    }

    pub fn progress(&self) -> &RotationProgress {
        &self.progress
    }

    pub fn next_tick(&self) -> Duration {
        self.running
            .as_ref()
            .map_or(Duration::MAX, |running| running.due)
    }

    /// Makes this node the coordinator of a rotation. If it already is, this only changes how
    /// absent nodes are treated.
    pub fn start(&mut self, key: Key, absent: AbsentNodes, now: Time) {
        self.progress = RotationProgress::Running;
        if let Some(running) = &mut self.running {
            running.absent = absent;
            return;
        }
        self.running = Some(RunningRotation {
            key,
            absent,
            step: None,
            confirmed: BTreeSet::new(),
            last_progress: now.monotonic,
            due: now.monotonic,
        });
    }

    /// Chooses the step to spread, given the keyring's highest step. An unfinished rotation is
    /// continued, no matter who started it. If the last rotation completed without this
    /// coordinator's involvement, starts a new one and returns its first step and key for the
    /// keyring.
    pub fn follow(&mut self, highest: Option<Step>, now: Time) -> Option<(Step, Key)> {
        let running = self.running.as_mut()?;
        if let Some(highest) = highest {
            let has_taken_part = running
                .step
                .is_some_and(|own| own.fingerprint == highest.fingerprint);
            if highest.phase != RotationPhase::Complete || has_taken_part {
                running.spread(highest, now);
                return None;
            }
        }
        let first = Step {
            generation: highest.map_or(1, |step| step.generation.saturating_add(1)),
            fingerprint: running.key.fingerprint(),
            phase: RotationPhase::Added,
        };
        running.spread(first, now);
        Some((first, running.key.clone()))
    }

    /// Sends the step to the members that haven't confirmed it, or advances if all have. Ends the
    /// rotation when it is done or has stalled. Call [`Self::follow`] before each round.
    pub fn run_round(&mut self, roster: &Roster, now: Time) -> Option<RotationAction> {
        let running = self.running.as_mut()?;
        running.due = now.monotonic + ROUND_INTERVAL;
        let step = running.step?;
        let mut awaited = running.awaited(roster);
        let time_without_progress = now.monotonic.saturating_sub(running.last_progress);
        if !awaited.is_empty() {
            if time_without_progress > TIMEOUT {
                self.end(RotationProgress::Stalled(awaited));
                return None;
            }
            awaited.truncate(MAX_REQUESTS);
            return Some(RotationAction::Request(awaited));
        }
        let phase = match step.phase {
            RotationPhase::Added => RotationPhase::Used,
            // All members encrypt with the new key, but datagrams with the old one may still be on
            // their way.
            RotationPhase::Used if time_without_progress < DRAIN_TIME => return None,
            RotationPhase::Used => RotationPhase::Complete,
            RotationPhase::Complete => {
                self.end(RotationProgress::Done);
                return None;
            }
        };
        let dropped = match running.absent {
            AbsentNodes::Defer => DroppedKeys::Remember,
            AbsentNodes::Wait | AbsentNodes::Exclude => DroppedKeys::Discard,
        };
        Some(RotationAction::Advance(Step { phase, ..step }, dropped))
    }

    /// Records that the named member has stored `step`. Ignored unless it is the step being spread.
    pub fn confirm(&mut self, name: &str, step: Step, now: Time) {
        if let Some(running) = &mut self.running
            && running.step == Some(step)
        {
            let is_new = running.confirmed.insert(name.to_owned());
            if is_new {
                running.last_progress = now.monotonic;
            }
        }
    }

    fn end(&mut self, result: RotationProgress) {
        self.running = None;
        self.progress = result;
    }
}

impl RunningRotation {
    fn spread(&mut self, step: Step, now: Time) {
        if self.step != Some(step) {
            self.step = Some(step);
            self.confirmed.clear();
            self.last_progress = now.monotonic;
        }
    }

    /// The names of the members whose confirmation is still needed.
    fn awaited(&self, roster: &Roster) -> Vec<String> {
        roster
            .peers()
            .filter(|peer| !self.confirmed.contains(&peer.node.name))
            .filter(|peer| peer.state != Liveness::Down || self.absent == AbsentNodes::Wait)
            .map(|peer| peer.node.name.clone())
            .collect()
    }
}
