//! The Services thread: applies changed objects, and writes them in transactions of bounded size.
//!
//! Each iteration passes the [`ServiceInputs`] to the compiler. Once they are complete, an update
//! compiles a portion of the changes, writes it, publishes statistics, health answers and events,
//! and deletes stale flows and affinities. After a failed write, the loop keeps reading inputs, but
//! the next update waits for [`RETRY_DELAY`].

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use async_util::ticks;
use jiff::Timestamp;
use netlink::netlink_problem;
use node_api::config::Config;
use node_api::{Problem, Severity};
use services::{Changes, Compiler};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tracing::{debug, warn};

use super::conflicts::Conflicts;
use super::inputs::ServiceInputs;
use super::kernel::ServiceKernel;
use super::outputs::{HealthAnswers, SharedCompiler, TableProgress};
use super::settings::service_settings;
use super::stale::StaleState;
use super::statistics::Statistics;
use super::writer::{ServiceWriter, WriteScope};
use crate::core::events::{EventDetails, EventKind};
use crate::core::{State, publish};
use crate::nft::ManagedTable;

/// The delay before retrying a failed write or a failed search for stale flows.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The approximate number of elements per transaction. This bounds how long a later change has to
/// wait.
const PORTION: usize = 5000;
/// The maximum number of problems per update that are recorded as events.
const MAX_REPORTED: usize = 20;
/// The pause between searches for stale flows, as a multiple of the last search's duration. Each
/// search scans the whole conntrack table.
const SEARCH_PAUSE: u32 = 4;

pub(super) struct ServiceLoop<T, K> {
    state: State,
    compiler: SharedCompiler,
    writer: ServiceWriter<T>,
    kernel: K,
    stale: StaleState,
    conflicts: Conflicts,
    /// Whether the last update left changes for the next one.
    has_backlog: bool,
    /// Notified when another program has changed the table.
    drift: Arc<Notify>,
    answers: watch::Sender<HealthAnswers>,
    statistics: watch::Sender<Statistics>,
    progress: TableProgress,
    /// When to retry a failed write.
    retry_at: Option<Instant>,
    /// The end of the pause after the last search for stale flows.
    earliest_search: Instant,
}

impl<T: ManagedTable, K: ServiceKernel> ServiceLoop<T, K> {
    /// Sets up the shared compiler. The caller notifies `drift` when another program has changed
    /// `table`.
    pub fn new(
        config: &Config,
        state: &State,
        conflicts: Conflicts,
        table: T,
        drift: Arc<Notify>,
        kernel: K,
    ) -> Self {
        let mut compiler = service_settings(config).compiler();
        compiler.prefer_owners(conflicts.owners.clone());
        let shared = state.shared::<SharedCompiler>();
        *shared.lock() = compiler;
        Self {
            state: state.clone(),
            compiler: shared,
            writer: ServiceWriter::new(table, config.bridge.clone()),
            kernel,
            stale: StaleState::default(),
            conflicts,
            has_backlog: false,
            drift,
            answers: state.output(),
            statistics: state.output(),
            progress: state.watch::<TableProgress>().borrow().clone(),
            retry_at: None,
            earliest_search: Instant::now(),
        }
    }

    /// Follows the inputs until the daemon exits.
    pub async fn run(mut self, mut inputs: impl ServiceInputs) -> Infallible {
        let output = self.state.output::<TableProgress>();
        let mut exit = self.state.exit_guard();
        // While a list is missing, only a change of the inputs can make an update possible.
        let mut is_complete = false;
        loop {
            let may_continue = is_complete && self.has_backlog && self.retry_at.is_none();
            let next_update = self.next_timed_update().filter(|_| is_complete);
            tokio::select! {
                _ = exit.requested() => break,
                () = inputs.changed() => {}
                () = tokio::task::yield_now(), if may_continue => {}
                () = ticks::until(self.conflicts.review_at) => {
                    self.review_conflicts(&inputs);
                    continue;
                }
                () = self.drift.notified() => {}
                () = ticks::until(next_update) => {}
            }
            is_complete = inputs.apply(&mut self.compiler.lock());
            if self.retry_at.is_some_and(|time| time <= Instant::now()) {
                self.retry_at = None;
            }
            if self.retry_at.is_none() && is_complete {
                self.update(&inputs);
            }
            self.progress.watch_problem = inputs.problem();
            publish(&output, self.progress.clone());
        }
        // A pending review stores the owners of contested frontends for the next daemon.
        self.review_conflicts(&inputs);
        drop(exit);
        pending().await
    }

    /// When the next update is due even if nothing changes: to retry a failed write, or else to
    /// delete stale flows.
    fn next_timed_update(&self) -> Option<Instant> {
        if self.retry_at.is_some() {
            self.retry_at
        } else if self.stale.is_pending() {
            Some(self.earliest_search)
        } else {
            None
        }
    }

    fn review_conflicts(&mut self, inputs: &impl ServiceInputs) {
        let nodes = inputs.nodes().borrow().clone();
        self.conflicts.review(&self.compiler.lock(), &nodes);
    }

    /// Compiles a portion of the changes, writes it, and publishes the results.
    fn update(&mut self, inputs: &impl ServiceInputs) {
        let start = Instant::now();
        // Lock a clone, so that the guard does not borrow `self`.
        let shared = self.compiler.clone();
        let mut compiler = shared.lock();
        // The first write replaces the previous daemon's table, so it must include all Services.
        let changes = if self.progress.is_written {
            compiler.update_portion(PORTION)
        } else {
            compiler.update()
        };
        self.has_backlog = compiler.has_backlog();
        self.conflicts.schedule_review(&compiler);
        self.stale.note_changes(&changes);
        self.write(&compiler, &changes);

        self.statistics
            .send_modify(|statistics| statistics.record(&compiler, &changes, start.elapsed()));
        if changes.has_new_inputs {
            debug!(frontends = changes.routes.len(), duration = ?start.elapsed(), "updated the rules of the Services");
        }
        let is_node_leaving = inputs.nodes().borrow().own.is_leaving;
        self.publish_health_answers(&compiler, &changes, is_node_leaving);
        self.record_problems(&changes);

        if self.progress.write_problem.is_some() {
            return;
        }
        if !self.progress.is_written {
            self.progress.is_written = true;
            // The conntrack sysctls only exist once a rule has loaded the module.
            self.kernel.configure_conntrack();
        }
        self.delete_stale_state(&compiler);
    }

    /// Writes the changes to the table. A failure becomes the `write_problem`, and schedules a
    /// retry.
    fn write(&mut self, compiler: &Compiler, changes: &Changes) {
        self.progress.write_problem = None;
        match self.writer.write(&mut self.kernel, compiler, changes) {
            Ok(WriteScope::Changes) => {}
            // The table's content was unknown, so any flow may be stale, including flows to a
            // frontend that the write removed.
            Ok(WriteScope::Everything(removed)) => self.stale.note_everything(compiler, removed),
            Err(error) => {
                self.progress.write_problem = Some(Problem {
                    subject: "Services".into(),
                    ..netlink_problem(&error)
                });
                self.retry_at = Some(Instant::now() + RETRY_DELAY);
            }
        }
    }

    /// Updates the health ports' answers. Their tasks are only woken if the set of ports may have
    /// changed, since each request reads the other values afresh.
    fn publish_health_answers(
        &self,
        compiler: &Compiler,
        changes: &Changes,
        is_node_leaving: bool,
    ) {
        self.answers.send_if_modified(|answers| {
            answers.last_update = Timestamp::now();
            answers.is_node_leaving = is_node_leaving;
            if changes.has_health_checks {
                answers.checks = compiler.health_checks();
            }
            changes.has_health_checks
        });
    }

    /// Records events for the first few new Service problems.
    fn record_problems(&self, changes: &Changes) {
        if changes.problems.is_empty() {
            return;
        }
        let reported = changes.problems.iter().take(MAX_REPORTED);
        let events = reported.map(|(service, problem)| EventDetails {
            kind: EventKind::Service,
            severity: Severity::Error,
            object: format!("Service {service}"),
            text: problem.to_string(),
            remedy: Some(problem.remedy().into()),
        });
        self.state.events().record_all(events.collect());
    }

    /// Deletes the flows and affinities of former endpoints, unless we are still pausing after the
    /// last search.
    fn delete_stale_state(&mut self, compiler: &Compiler) {
        let start = Instant::now();
        if !self.stale.is_pending() || start < self.earliest_search {
            return;
        }
        let pause = match self.stale.delete(&mut self.kernel, compiler) {
            Ok(count) => {
                self.statistics
                    .send_modify(|statistics| statistics.deleted_flows += count);
                pause_after_search(start.elapsed())
            }
            Err(error) => {
                warn!(%error, "cannot delete the flows and affinities of former endpoints");
                RETRY_DELAY
            }
        };
        self.earliest_search = Instant::now() + pause;
    }
}

/// The pause after a successful search that took `duration`. It never exceeds the delay after a
/// failed search.
fn pause_after_search(duration: Duration) -> Duration {
    RETRY_DELAY.min(duration * SEARCH_PAUSE)
}

#[cfg(test)]
mod tests;
