//! The state shared between features, and the status and metrics collected from them.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use axum::Router;
use netlink::nft::Table;
use node_api::Problem;
use node_api::config::Config;
use node_api::status::Status;
use node_api::tunnels::EncryptionMode;
use parking_lot::Mutex;
use tokio::sync::{Notify, SetOnce, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::conditions::Conditions;
use super::events::{self, EventDetails, EventLog};
use super::health::{Health, HealthTracker};
use super::ports::UnavailablePorts;
use super::producer::{Produced, SharedLayer, check_producer, produces};
use super::state_files::PendingWrites;
use super::{Feature, Metrics};

produces!(SharedLayer: EventLog, Health, PendingWrites, UnavailablePorts);

/// The state of the daemon: one value for each [`Produced`] type. Clones share it.
#[derive(Clone, Debug)]
pub struct State(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    node: String,
    network: String,
    encryption: EncryptionMode,
    features: &'static [&'static dyn Feature],
    values: Mutex<HashMap<TypeId, Box<dyn Any + Send>>>,
    missing_producer: SetOnce<Problem>,
    health: Mutex<HealthTracker>,
    exit: watch::Sender<Option<Exit>>,
    reload: Notify,
}

impl State {
    /// The state of a node that has tunnels only if `encryption` requires them.
    pub fn new(config: &Config, features: &'static [&'static dyn Feature]) -> Self {
        Self::with_encryption(config, EncryptionMode::new(config, false), features)
    }

    pub fn with_encryption(
        config: &Config,
        encryption: EncryptionMode,
        features: &'static [&'static dyn Feature],
    ) -> Self {
        Self(Arc::new(Inner {
            encryption,
            node: config.node_name.clone(),
            network: config.network.clone(),
            features,
            values: Mutex::default(),
            missing_producer: SetOnce::new(),
            health: Mutex::default(),
            exit: watch::Sender::default(),
            reload: Notify::new(),
        }))
    }

    /// Whether this node runs WireGuard. It is fixed for the life of the process.
    pub fn encryption(&self) -> EncryptionMode {
        self.0.encryption
    }

    /// This node's name.
    pub fn node(&self) -> &str {
        &self.0.node
    }

    /// The name of the CNI network.
    pub fn network(&self) -> &str {
        &self.0.network
    }

    /// Returns the shared instance of `T`, whose clones must share their contents. The first caller
    /// creates it, so the order of the features doesn't matter.
    pub fn shared<T: Produced + Clone + Default + Send>(&self) -> T {
        self.value::<T, _>()
    }

    /// Returns the sender on which a feature publishes its output `T`. The output keeps its default
    /// value while the feature is off.
    pub fn output<T: Produced + Default + Send + Sync>(&self) -> watch::Sender<T> {
        self.value::<T, _>()
    }

    /// Subscribes to an output. The current value counts as a change.
    pub fn watch<T: Produced + Default + Send + Sync>(&self) -> watch::Receiver<T> {
        let mut receiver = self.output().subscribe();
        receiver.mark_changed();
        receiver
    }

    /// Makes the caller the receiver of all messages of type `T`. Later calls for the same type
    /// return a closed queue.
    pub fn open_queue<T: Produced + Send>(&self, capacity: usize) -> mpsc::Receiver<T> {
        let (sender, receiver) = mpsc::channel(capacity);
        let slot = self.value::<T, Arc<OnceLock<_>>>();
        slot.get_or_init(|| sender);
        receiver
    }

    /// Returns a sender for messages of type `T`. The queue is closed while its feature is off, and
    /// a sender obtained before `open_queue` is called stays closed.
    pub fn queue<T: Produced + Send>(&self) -> mpsc::Sender<T> {
        let opened = self.value::<T, Arc<OnceLock<_>>>().get().cloned();
        opened.unwrap_or_else(|| {
            let (closed, _receiver) = mpsc::channel(1);
            closed
        })
    }

    /// Queues a request and waits for its reply. Returns `None` if no task handles this type of
    /// request.
    pub async fn ask<T: Produced + Send, R>(
        &self,
        request: impl FnOnce(oneshot::Sender<R>) -> T,
    ) -> Option<R> {
        let (sender, reply) = oneshot::channel();
        self.queue().send(request(sender)).await.ok()?;
        reply.await.ok()
    }

    /// Waits until someone uses a value whose producer isn't among the features.
    pub async fn missing_producer(&self) -> Problem {
        self.0.missing_producer.wait().await.clone()
    }

    /// Returns a clone of the container `V` (a channel, or the value itself) that holds `T`. The
    /// first call creates the container and checks that `T` has a producer.
    fn value<T: Produced, V: Clone + Default + Send + 'static>(&self) -> V {
        let mut values = self.0.values.lock();
        let create = || -> Box<dyn Any + Send> {
            if let Err(problem) = check_producer::<T>(self.0.features) {
                // `set` only fails if a problem is already set, and that problem stops the daemon
                // anyway.
                let _ = self.0.missing_producer.set(problem);
            }
            Box::new(V::default())
        };
        let value = values.entry(TypeId::of::<V>()).or_insert_with(create);
        debug_assert!(value.is::<V>(), "each value is stored under its own type");
        value.downcast_ref().cloned().unwrap_or_default()
    }

    /// The tables of all features that the fast path may skip.
    pub fn tables(&self) -> impl Iterator<Item = Table> {
        self.0
            .features
            .iter()
            .flat_map(|feature| feature.tables())
            .copied()
    }

    pub fn events(&self) -> EventLog {
        self.shared()
    }

    /// The ports that other processes hold.
    pub fn ports(&self) -> UnavailablePorts {
        self.shared()
    }

    /// Whether the daemon is shutting down, as opposed to running or reloading.
    pub fn is_stopping(&self) -> bool {
        *self.0.exit.borrow() == Some(Exit::Stop)
    }

    /// Makes the daemon replace itself, with the configuration that is in force.
    pub fn request_reload(&self) {
        self.0.reload.notify_one();
    }

    /// Waits until [`Self::request_reload`] is called.
    pub async fn reload_requested(&self) {
        self.0.reload.notified().await;
    }

    /// Delays the exit or the reload of the daemon until the guard is dropped, for a few seconds at
    /// most.
    pub fn exit_guard(&self) -> ExitGuard {
        ExitGuard(self.0.exit.subscribe())
    }

    /// Notifies the guards, and waits until all have been dropped.
    pub(super) async fn exit(&self, exit: Exit) {
        self.0.exit.send_replace(Some(exit));
        self.0.exit.closed().await;
    }

    pub fn conditions(&self) -> Conditions {
        let mut conditions = Conditions::default();
        for feature in self.0.features {
            feature.conditions(self, &mut conditions);
        }
        conditions.warn(self.ports().warnings());
        conditions
    }

    /// Publishes the [`Health`] for the current conditions. Returns the next time at which the
    /// health can change even if the conditions don't.
    pub fn update_health(&self) -> Option<Instant> {
        let conditions = self.conditions();
        let now = Instant::now();
        let mut tracker = self.0.health.lock();
        let health = tracker.update(&conditions, now);
        super::publish(&self.output::<Health>(), health);
        tracker.next_change(now)
    }

    pub fn status(&self) -> Status {
        let conditions = self.conditions();
        let mut status = Status {
            node: self.0.node.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ready: conditions.is_ready(),
            problems: conditions.problems().map(ToString::to_string).collect(),
            node_problems: conditions.problems().cloned().collect(),
            warnings: conditions.warnings,
            ..Status::default()
        };
        for feature in self.0.features {
            feature.status(self, &mut status);
        }
        status
    }

    /// The events between two documents, causes before their effects. The state before the start is
    /// `Status::default()`.
    pub fn events_between(&self, old: &Status, new: &Status) -> Vec<EventDetails> {
        let features = self.0.features.iter();
        features
            .flat_map(|feature| feature.events(old, new))
            .chain(events::of_conditions(old, new))
            .collect()
    }

    pub fn metrics(&self, status: &Status) -> String {
        let mut metrics = Metrics::new();
        let help = "1 if new pods can start and running ones are connected, otherwise 0";
        metrics.gauge("ready", help, status.ready);
        let help = "Number of problems in heddle status";
        metrics.gauge("problems", help, status.problems.len());
        self.events().add_metrics(&mut metrics);
        for feature in self.0.features {
            feature.metrics(self, status, &mut metrics);
        }
        metrics.into_text()
    }

    pub fn routes(&self) -> Router<Self> {
        let routes = self.0.features.iter().map(|feature| feature.routes());
        routes.fold(Router::new(), Router::merge)
    }
}

/// Why the daemon is exiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The process has received SIGTERM or SIGINT, or cannot continue.
    Stop,
    /// The process is re-executing itself with a new configuration.
    Reload,
}

/// Delays the exit of the daemon while it exists: see [`State::exit_guard`].
#[derive(Debug)]
pub struct ExitGuard(watch::Receiver<Option<Exit>>);

impl ExitGuard {
    /// Waits until the daemon wants to exit. All tasks are still running at that point.
    pub async fn requested(&mut self) -> Exit {
        let requested = self
            .0
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|exit| *exit);
        match requested {
            Some(exit) => exit,
            // The state is dropped, so nobody can request the exit any more.
            None => std::future::pending().await,
        }
    }
}
