//! The thread of the Services: applies the changed objects, and writes them in transactions of a bounded size.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use async_util::ticks;
use jiff::Timestamp;
use netlink::netlink_problem;
use node_api::config::Config;
use node_api::{Problem, Severity};
use node_host::tables::SERVICES_TABLE;
use services::{Changes, Compiler};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;
use tracing::{debug, warn};

use super::conflicts::Conflicts;
use super::conntrack_limits;
use super::inputs::Inputs;
use super::outputs::{HealthAnswers, Progress, SharedCompiler};
use super::settings::service_settings;
use super::stale::StaleState;
use super::statistics::Statistics;
use super::writer::{Writer, Written};
use crate::core::events::{EventDetails, EventKind};
use crate::core::{State, publish};
use crate::nft::Monitor;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// About the number of elements in a transaction, which is what a later change has to wait for.
const PORTION: usize = 5000;
/// The maximum number of problems of one update that become events.
const MAX_REPORTED: usize = 20;
/// A search for stale flows walks the whole conntrack table. The next one waits for this multiple of its duration.
const SEARCH_PAUSE: u32 = 4;

struct EventLoop {
    config: Config,
    state: State,
    compiler: SharedCompiler,
    writer: Writer,
    stale: StaleState,
    conflicts: Conflicts,
    has_backlog: bool,
    drift: Arc<Notify>,
    answers: watch::Sender<HealthAnswers>,
    statistics: watch::Sender<Statistics>,
    progress: Progress,
    /// When a failed write is repeated.
    retry_at: Option<Instant>,
    earliest_search: Instant,
}

/// Opens the sockets, and returns the task of the thread.
pub(super) fn start(
    config: &Config,
    state: &State,
    conflicts: Conflicts,
    inputs: oneshot::Receiver<Inputs>,
) -> Result<impl Future<Output = Infallible> + use<>, Problem> {
    let drift = Arc::new(Notify::new());
    let notify = Arc::clone(&drift);
    let table = state
        .shared::<Monitor>()
        .manage(SERVICES_TABLE, move || notify.notify_one())?;
    let mut compiler = service_settings(config).compiler();
    compiler.prefer_owners(conflicts.owners.clone());
    *state.shared::<SharedCompiler>().lock() = compiler;
    let event_loop = EventLoop {
        config: config.clone(),
        state: state.clone(),
        compiler: state.shared(),
        writer: Writer::new(table, config.bridge.clone())?,
        stale: StaleState::new()?,
        conflicts,
        has_backlog: false,
        drift,
        answers: state.output(),
        statistics: state.output(),
        progress: state.watch::<Progress>().borrow().clone(),
        retry_at: None,
        earliest_search: Instant::now(),
    };
    Ok(async move {
        match inputs.await {
            Ok(inputs) => event_loop.run(inputs).await,
            // There is no client, which ends the daemon.
            Err(_) => pending().await,
        }
    })
}

impl EventLoop {
    async fn run(mut self, mut inputs: Inputs) -> Infallible {
        let (output, mut exit) = (self.state.output(), self.state.exit_guard());
        loop {
            let search_at = (self.stale.is_pending() && self.retry_at.is_none())
                .then_some(self.earliest_search);
            tokio::select! {
                () = exit.requested() => break,
                () = inputs.changed() => {}
                () = tokio::task::yield_now(), if self.has_backlog && self.retry_at.is_none() => {}
                () = ticks::until(self.conflicts.review_at) => {
                    self.review(&inputs);
                    continue;
                }
                () = self.drift.notified() => {}
                () = ticks::until(self.retry_at.or(search_at)) => {}
            }
            let is_complete = inputs.apply(&mut self.compiler.lock());
            self.retry_at.take_if(|time| *time <= Instant::now());
            if self.retry_at.is_none() && is_complete {
                self.update(&inputs);
            }
            self.progress.watch_problem = inputs.problem();
            publish(&output, self.progress.clone());
        }
        self.review(&inputs);
        drop(exit);
        pending().await
    }

    fn review(&mut self, inputs: &Inputs) {
        let nodes = inputs.nodes.borrow().clone();
        self.conflicts.review(&self.compiler.lock(), &nodes);
    }

    fn update(&mut self, inputs: &Inputs) {
        let (start, shared) = (Instant::now(), self.compiler.clone());
        let mut compiler = shared.lock();
        // The first write replaces the table of an earlier daemon, so it needs all Services.
        let changes = if self.progress.is_written {
            compiler.update_portion(PORTION)
        } else {
            compiler.update()
        };
        self.has_backlog = compiler.has_backlog();
        self.conflicts.schedule_review(&compiler);
        self.stale.note_changes(&changes);
        let written = self.writer.write(&compiler, &changes);
        self.progress.write_problem = written.as_ref().err().map(|error| Problem {
            subject: "Services".into(),
            ..netlink_problem(error)
        });
        match written {
            Ok(Written::Changes) => {}
            Ok(Written::Everything(removed)) => self.stale.note_everything(&compiler, removed),
            Err(_) => self.retry_at = Some(Instant::now() + RETRY_DELAY),
        }
        self.statistics
            .send_modify(|statistics| statistics.record(&compiler, &changes, start.elapsed()));
        if changes.has_new_inputs {
            debug!(frontends = changes.routes.len(), duration = ?start.elapsed(), "Services updated");
        }
        self.answers.send_if_modified(|answers| {
            answers.last_update = Timestamp::now();
            answers.is_node_leaving = inputs.nodes.borrow().own.is_leaving;
            if changes.has_health_checks {
                answers.checks = compiler.health_checks();
            }
            changes.has_health_checks
        });
        self.report(&changes);
        if self.retry_at.is_none() {
            if !std::mem::replace(&mut self.progress.is_written, true) {
                // The settings exist only now that a rule has loaded the module.
                conntrack_limits::apply(&self.config);
            }
            self.delete_stale_state(&compiler);
        }
    }

    fn delete_stale_state(&mut self, compiler: &Compiler) {
        let start = Instant::now();
        if !self.stale.is_pending() || start < self.earliest_search {
            return;
        }
        let pause = match self.stale.delete(compiler) {
            Ok(count) => {
                self.statistics
                    .send_modify(|statistics| statistics.deleted_flows += count);
                start.elapsed() * SEARCH_PAUSE
            }
            Err(error) => {
                warn!(%error, "cannot delete the flows and affinities of former endpoints");
                RETRY_DELAY
            }
        };
        self.earliest_search = Instant::now() + pause.min(RETRY_DELAY);
    }

    fn report(&self, changes: &Changes) {
        let events = changes
            .problems
            .iter()
            .take(MAX_REPORTED)
            .map(|(service, problem)| EventDetails {
                kind: EventKind::Service,
                severity: Severity::Error,
                object: format!("Service {service}"),
                text: problem.to_string(),
                remedy: Some(problem.remedy().into()),
            });
        if !changes.problems.is_empty() {
            self.state.events().record_all(events.collect());
        }
    }
}
