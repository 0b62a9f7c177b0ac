//! The reconciler thread. This file contains the main loop, and the submodules do the rest:
//!
//! - `schedule` decides when a pass is due
//! - `inbox` and `kernel_events` wake the thread
//! - `passes` compares the desired state with the kernel's, and writes the differences; `changes`,
//!   `links`, `untrusted` and `vxlan_port` are its helpers
//! - `standby` holds off creating the overlay while another pod network may serve the node
//! - `reporter` publishes the results

mod changes;
mod inbox;
mod kernel_events;
mod links;
mod passes;
mod reporter;
mod schedule;
mod standby;
#[cfg(test)]
mod tests;
mod untrusted;
mod vxlan_port;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use node_api::Problem;
use node_api::config::Config;
use tokio::sync::oneshot;

pub(super) use self::inbox::Inbox;
use self::passes::KernelHost;
use self::schedule::{MIN_PASS_GAP, PassOutcome, Resync, Schedule};
use super::ReconcilerInput;
use crate::core::State;

/// The clock and the kernel, which unit tests simulate.
trait Host {
    fn now(&self) -> Instant;

    /// Returns at the deadline, or earlier if something may have happened.
    fn wait(&mut self, deadline: Instant) -> Wakeup;

    /// Applies an input against the cached kernel state. A resync must follow unless the outcome is
    /// `InSync`.
    fn apply_input(&mut self, input: &ReconcilerInput) -> PassOutcome;

    /// Reads the kernel state and writes the differences.
    fn resync(&mut self, input: &ReconcilerInput, resync: Resync) -> PassOutcome;

    /// Writes the state that depends on other programs: FORWARD rules, forwarding sysctls and
    /// routing rules. This doesn't count as a pass.
    fn adapt_to_host(&mut self);
}

/// What happened during a wait.
#[derive(Debug, Default)]
struct Wakeup {
    input: Option<ReconcilerInput>,
    /// Whether our kernel objects may differ from the cached state.
    has_drift: bool,
    /// Whether another program has changed something on which [`Host::adapt_to_host`] depends.
    has_host_changed: bool,
    /// Whether another program has changed a route that overlaps the cluster CIDRs. If so, the
    /// interfaces that lead out of the cluster (see `exits`) must be read again.
    may_have_new_exits: bool,
    /// The links through which other programs have changed routes.
    rerouted_links: BTreeSet<u32>,
    /// See [`Inbox::unpin_and_stop`].
    stop: Option<oneshot::Sender<()>>,
}

struct OverlayWorker<H> {
    host: H,
    schedule: Schedule,
    input: Option<ReconcilerInput>,
}

/// Starts the thread in the caller's network namespace. The thread doesn't touch the kernel until
/// it gets its first input.
pub(super) fn start(config: Config, state: &State) -> Result<Inbox, Problem> {
    let cannot_start =
        |error: std::io::Error| Problem::new("reconciler", format!("cannot start: {error}"));
    let inbox = Inbox::new().map_err(cannot_start)?;
    let host = KernelHost::new(config, state, inbox.clone())?;
    base::spawn_thread("netlink", move || run(host)).map_err(cannot_start)?;
    Ok(inbox)
}

fn run(host: KernelHost) -> ! {
    let mut worker = OverlayWorker::new(host);
    loop {
        worker.step();
    }
}

impl<H: Host> OverlayWorker<H> {
    fn new(host: H) -> Self {
        Self {
            schedule: Schedule::new(host.now()),
            input: None,
            host,
        }
    }

    /// Waits once, and runs the passes that are due.
    fn step(&mut self) {
        let wakeup = self.host.wait(self.schedule.deadline());
        if let Some(input) = wakeup.input {
            // Passes write nothing while the nodes are unknown, so they don't need to be spaced
            // out.
            let gap = if input.view.is_some() {
                MIN_PASS_GAP
            } else {
                Duration::ZERO
            };
            self.schedule.note_input(gap);
            self.input = Some(input);
        }
        let now = self.host.now();
        let Some(input) = &self.input else {
            // No pass is due before the first input.
            self.schedule = Schedule::new(now);
            return;
        };
        if wakeup.has_drift {
            self.schedule.note_drift();
        }
        if self.schedule.is_input_due(now) {
            let outcome = self.host.apply_input(input);
            self.schedule.finish_input(now, outcome);
        }
        if let Some(resync) = self.schedule.due_resync(now) {
            let outcome = self.host.resync(input, resync);
            self.schedule.finish_resync(now..self.host.now(), outcome);
        }
        if wakeup.has_host_changed {
            self.host.adapt_to_host();
        }
    }
}
