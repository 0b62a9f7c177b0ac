//! The thread of the Services: applies the waiting events, then writes one transaction for all of them.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use jiff::Timestamp;
use model::config::Config;
use model::names::SERVICES_TABLE;
use model::{Problem, Severity, netlink_problem};
use services::{Changes, Compiler};
use tasks::ticks;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;
use tracing::{debug, warn};

use super::conntrack_limits;
use super::inputs::{Inputs, Watches};
use super::outputs::{HealthAnswers, Progress, SharedCompiler};
use super::stale::StaleState;
use super::statistics::Statistics;
use super::writer::{Writer, Written};
use crate::core::events::{EventDetails, EventKind};
use crate::core::{State, publish};
use crate::nft::Monitor;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of events in one transaction.
const MAX_BATCH: usize = 1000;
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
    watches: oneshot::Receiver<Watches>,
) -> Result<impl Future<Output = Infallible> + use<>, Problem> {
    let drift = Arc::new(Notify::new());
    let notify = Arc::clone(&drift);
    let table = state
        .shared::<Monitor>()
        .manage(SERVICES_TABLE, move || notify.notify_one())?;
    let event_loop = EventLoop {
        config: config.clone(),
        state: state.clone(),
        compiler: state.shared(),
        writer: Writer::new(table, config.bridge.clone())?,
        stale: StaleState::new()?,
        drift,
        answers: state.output(),
        statistics: state.output(),
        progress: state.watch::<Progress>().borrow().clone(),
        retry_at: None,
        earliest_search: Instant::now(),
    };
    Ok(async move {
        match watches.await {
            Ok(watches) => event_loop.run(watches).await,
            // There is no client, which ends the daemon.
            Err(_) => pending().await,
        }
    })
}

impl EventLoop {
    async fn run(mut self, watches: Watches) -> Infallible {
        let mut inputs = Inputs::new(&self.config, &self.state, watches);
        let (output, mut exit) = (self.state.output(), self.state.exit_guard());
        loop {
            let search_at = (self.stale.is_pending() && self.retry_at.is_none())
                .then_some(self.earliest_search);
            tokio::select! {
                () = exit.requested() => break,
                () = inputs.next() => {}
                () = self.drift.notified() => {}
                () = ticks::until(self.retry_at.or(search_at)) => {}
            }
            for _ in 0..MAX_BATCH {
                if inputs.next().now_or_never().is_none() {
                    break;
                }
            }
            self.retry_at.take_if(|time| *time <= Instant::now());
            if self.retry_at.is_none() && inputs.prepare() {
                self.update(&mut inputs);
            }
            self.progress.watch_problem = inputs.problem();
            publish(&output, self.progress.clone());
        }
        inputs.store();
        drop(exit);
        pending().await
    }

    fn update(&mut self, inputs: &mut Inputs) {
        let (start, shared) = (Instant::now(), self.compiler.clone());
        let mut compiler = shared.lock();
        let changes = compiler.update();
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
            inputs.schedule_store(compiler.services().len());
        }
        self.answers.send_if_modified(|answers| {
            answers.last_update = Timestamp::now();
            answers.is_node_leaving = inputs.is_node_leaving(&self.config.node_name);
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
