//! Runs the daemon's tasks from startup to exit.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use async_util::ticks;
use node_api::Problem;
use node_api::config::Config;
use node_api::status::Status;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{debug, warn};

use super::state_files::PendingWrites;
use super::{Exit, Produced, State};

/// The DaemonSet allows five seconds for the exit, which includes the last write of the caches.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the exit waits for the threads of [`Context::spawn_thread`].
const THREAD_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait after a change before comparing status documents. Changes that are reverted
/// within this time cause no event.
const COMPARISON_DELAY: Duration = Duration::from_secs(1);
/// With more than 1,000 peers the delay is longer, because a comparison blocks the other tasks for
/// about a microsecond per peer.
const DELAY_PER_PEER: Duration = Duration::from_millis(1);
/// After startup, problems cause no events until the node is ready, or for this long at most.
const START_TIME: Duration = Duration::from_secs(10);

/// Passed to each feature when it starts.
#[derive(Debug)]
pub struct Context {
    /// The configuration. A feature may switch off settings that this host can't support, which
    /// also affects the features started after it.
    pub config: Config,
    pub state: State,
    tasks: JoinSet<Result<(), Problem>>,
    /// Signals a change of any tracked output.
    changes: watch::Sender<()>,
    /// Ends the threads of [`Self::spawn_thread`], each of which holds a receiver.
    threads: watch::Sender<()>,
}

impl Context {
    #[cfg(test)]
    pub fn new(config: Config, features: &'static [&'static dyn super::Feature]) -> Self {
        let state = State::new(&config, features);
        Self::with_state(config, state)
    }

    pub fn with_state(config: Config, state: State) -> Self {
        let mut context = Self {
            state,
            config,
            tasks: JoinSet::new(),
            changes: watch::Sender::default(),
            threads: watch::Sender::default(),
        };
        let state = context.state.clone();
        let changes = context.changes.clone();
        context.spawn_endless(update_health(state.clone(), changes.subscribe()));
        context.spawn_endless(record_events(state.clone(), changes.subscribe()));
        context.spawn_endless(state.shared::<PendingWrites>().run());
        context
    }

    /// Runs a task on the features' shared thread, once all features have started. The task must
    /// not block. If it returns an error, the daemon exits.
    pub fn spawn(&mut self, task: impl Future<Output = Result<(), Problem>> + Send + 'static) {
        self.tasks.spawn(task);
    }

    /// Like [`Self::spawn`], but for a task that never finishes.
    pub fn spawn_endless(&mut self, task: impl Future<Output = Infallible> + Send + 'static) {
        self.spawn(async move { match task.await {} });
    }

    /// Runs a time-sensitive task, and any tasks that it spawns, on a dedicated thread. They are
    /// all dropped before the daemon exits.
    pub fn spawn_thread(
        &mut self,
        name: &'static str,
        task: impl Future<Output = Infallible> + Send + 'static,
    ) -> Result<(), Problem> {
        let failed = |error| Problem::new(name, format!("cannot start: {error}"));
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(failed)?;
        let mut end = self.threads.subscribe();
        let (finished, result) = oneshot::channel();
        let run = move || {
            runtime.block_on(async {
                tokio::select! {
                    never = task => match never {},
                    _ = end.changed() => {}
                }
            });
            drop(runtime);
            // The receiver is gone only if the daemon is exiting anyway.
            let _ = finished.send(());
            // `exit` waits until the last of these receivers is dropped.
            drop(end);
        };
        base::spawn_thread(name, run).map_err(failed)?;
        self.spawn(async move {
            result
                .await
                .map_err(|_| Problem::new(name, "the thread has panicked"))
        });
        Ok(())
    }

    /// Runs a task when the daemon is about to exit or to reload, while the other tasks still run.
    pub fn at_exit(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        let mut guard = self.state.exit_guard();
        self.spawn(async move {
            guard.requested().await;
            task.await;
            drop(guard);
            Ok(())
        });
    }

    /// Re-evaluates conditions and events whenever the output `T` changes.
    pub fn track<T: Produced + Default + Send + Sync>(&mut self) {
        let mut output = self.state.watch::<T>();
        let changes = self.changes.clone();
        self.spawn(async move {
            // The loop ends when the state, which owns the output, is dropped.
            while output.changed().await.is_ok() {
                changes.send_replace(());
            }
            Ok(())
        });
    }

    /// Waits until a task fails.
    pub async fn failure(&mut self) -> Problem {
        while let Some(ended) = self.tasks.join_next().await {
            match ended {
                Ok(Ok(())) => {}
                Ok(Err(problem)) => return problem,
                Err(panic) => return Problem::new("daemon", panic),
            }
        }
        pending().await
    }

    /// Shuts down gracefully: waits for the features' exit guards, stops their threads, and flushes
    /// the caches.
    pub async fn exit(self, exit: Exit) {
        let guards_dropped = timeout(EXIT_TIMEOUT, self.state.exit(exit)).await;
        if guards_dropped.is_err() {
            warn!("exiting although a task has not finished");
        }
        // The threads end after the guards, because a feature may need its thread to finish.
        self.threads.send_replace(());
        let threads_ended = timeout(THREAD_TIMEOUT, self.threads.closed()).await;
        if threads_ended.is_err() {
            debug!("exiting although a thread has not finished");
        }
        self.state.shared::<PendingWrites>().flush().await;
    }
}

/// Publishes the health again after each change of a tracked output, and when a problem has lasted
/// long enough to count.
async fn update_health(state: State, mut changes: watch::Receiver<()>) -> Infallible {
    loop {
        let deadline = state.update_health();
        tokio::select! {
            Ok(()) = changes.changed() => {}
            () = ticks::until(deadline) => {}
        }
    }
}

/// Waits up to [`START_TIME`] for the node to become ready. Every startup goes through transient
/// problems, such as a conflist that hasn't been written yet, and these shouldn't become events.
async fn wait_for_start(state: &State, mut changes: watch::Receiver<()>) {
    let deadline = Instant::now() + START_TIME;
    while !state.conditions().is_ready() {
        let changed = timeout_at(deadline, changes.changed()).await;
        if !matches!(changed, Ok(Ok(()))) {
            return;
        }
    }
}

/// Records the differences between successive status documents as events. Composing a status of
/// thousands of peers is expensive, so this happens only after a change of a tracked output.
async fn record_events(state: State, mut changes: watch::Receiver<()>) -> Infallible {
    wait_for_start(&state, changes.clone()).await;
    let mut previous = Status::default();
    // The loop ends when the context is dropped at exit.
    while changes.changed().await.is_ok() {
        let delay = DELAY_PER_PEER.mul_f64(previous.peers.len() as f64);
        sleep(delay.max(COMPARISON_DELAY)).await;
        // The status below includes the changes during the delay.
        changes.mark_unchanged();
        let status = state.status();
        // Before the overlay's first pass, the outputs only hold initial values, which shouldn't
        // cause events.
        if status.passes > 0 {
            let events = state.events_between(&previous, &status);
            state.events().record_all(events);
            previous = status;
        }
    }
    pending().await
}

#[cfg(test)]
mod tests;
