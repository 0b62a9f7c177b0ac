//! Passes the objects of the API server to the compiler. A kind that is not listed in time comes from the copy on disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use itertools::Itertools;
use k8s_client::{Client, Event, Key, Subscription};
use model::Problem;
use model::config::Config;
use model::state_files::StateFile;
use services::{Compiler, Frontend, Snapshot};
use tasks::ticks;
use tokio::time::Instant;

use super::objects::{ApiNode, ApiServiceCidr, WatchedService, WatchedSlice};
use super::outputs::SharedCompiler;
use crate::core::State;
use crate::core::cache::Cache;

pub(super) const OBJECTS_FILE: StateFile = model::state_files::PROXY;
pub(super) const OWNERS_FILE: StateFile = model::state_files::PROXY_OWNERS;
/// A Service takes about a kilobyte, so constant changes write less than half a megabyte per second.
const STORE_DELAY_PER_SERVICE: Duration = Duration::from_millis(3);

/// Deletes the copy on disk, which would be outdated when the feature is enabled again.
pub(super) fn forget(config: &Config) {
    for file in [OBJECTS_FILE, OWNERS_FILE] {
        // Usually it does not exist.
        let _ = std::fs::remove_file(file.path(&config.state_dir));
    }
}

#[derive(Debug)]
pub(super) struct Watches {
    services: Subscription<WatchedService>,
    slices: Subscription<WatchedSlice>,
    nodes: Subscription<ApiNode>,
    ranges: Subscription<ApiServiceCidr>,
}

impl Watches {
    pub fn new(client: &Client) -> Self {
        Self {
            services: client.subscribe(),
            slices: client.subscribe(),
            nodes: client.subscribe(),
            ranges: client.subscribe(),
        }
    }
}

pub(super) struct Inputs {
    watches: Watches,
    compiler: SharedCompiler,
    cache: Cache<Snapshot>,
    /// In a file of their own, because every start reads them.
    owners: Cache<Vec<(Frontend, Key)>>,
    store_at: Option<Instant>,
    services: WatchState,
    slices: WatchState,
    nodes: SmallKind<ApiNode>,
    ranges: SmallKind<ApiServiceCidr>,
}

#[derive(Default)]
struct WatchState {
    /// Whether a list has been complete.
    is_listed: bool,
    /// Whether the copy on disk stands in for the first list.
    is_restored: bool,
    problem: Option<Problem>,
}

/// Objects that become a part of the environment.
#[derive(Default)]
struct SmallKind<T> {
    state: WatchState,
    objects: BTreeMap<Key, T>,
    is_applied: bool,
}

/// What an event requires.
enum Effect<T> {
    Set(Key, Option<T>),
    Restore,
    Nothing,
}

impl Inputs {
    pub fn new(config: &Config, state: &State, watches: Watches) -> Self {
        let compiler = state.shared::<SharedCompiler>();
        let mut locked = compiler.lock();
        let environment = locked.next_environment_mut();
        environment.node.clone_from(&config.node_name);
        environment.cluster_cidrs.clone_from(&config.cluster_cidrs);
        environment.announced = config.announced_ranges();
        let consequence =
            "after a restart, an address that two Services claim can change its owner";
        let owners = Cache::new(state, OWNERS_FILE.path(&config.state_dir), consequence);
        locked.prefer_owners(owners.load().unwrap_or_default());
        drop(locked);
        let consequence = "after a reboot, Services do not work until the API server is reachable";
        Self {
            watches,
            compiler,
            cache: Cache::new(state, OBJECTS_FILE.path(&config.state_dir), consequence),
            owners,
            store_at: None,
            services: WatchState::default(),
            slices: WatchState::default(),
            nodes: SmallKind::default(),
            ranges: SmallKind::default(),
        }
    }

    /// Applies the next event of any kind. Cancel-safe.
    pub async fn next(&mut self) {
        tokio::select! {
            () = ticks::until(self.store_at) => self.store(),
            event = self.watches.services.next() => match self.services.apply(event) {
                Effect::Set(key, object) => self.compiler.lock().set_service(key, object.and_then(|it| it.0.into_model()).map(Arc::new)),
                Effect::Restore => self.restore(),
                Effect::Nothing => {}
            },
            event = self.watches.slices.next() => match self.slices.apply(event) {
                Effect::Set(key, object) => self.compiler.lock().set_slice(key, object.and_then(|it| it.0.into_model()).map(Arc::new)),
                Effect::Restore => self.restore(),
                Effect::Nothing => {}
            },
            event = self.watches.nodes.next() => if self.nodes.apply(event) { self.restore() },
            event = self.watches.ranges.next() => if self.ranges.apply(event) { self.restore() },
        }
    }

    /// Completes the compiler's environment. Returns false while objects may be missing, so that nothing must be written.
    pub fn prepare(&mut self) -> bool {
        if !self
            .states()
            .iter()
            .all(|state| state.is_listed || state.is_restored)
        {
            return false;
        }
        let mut compiler = self.compiler.lock();
        let environment = compiler.next_environment_mut();
        if let Some(nodes) = self.nodes.take_change() {
            environment.all_node_addresses = nodes.values().flat_map(ApiNode::addresses).collect();
            // The pods of a deleted Node keep running.
            if let Some(own) = nodes.get(environment.node.as_str()) {
                environment.zone = own.zone();
                environment.node_addresses = own.primary_addresses();
                environment.pod_cidrs = own.pod_cidrs();
            }
        }
        if let Some(ranges) = self.ranges.take_change() {
            environment.service_cidrs = ranges
                .values()
                .flat_map(ApiServiceCidr::ranges)
                .sorted()
                .dedup()
                .collect();
        }
        true
    }

    pub fn is_node_leaving(&self, name: &str) -> bool {
        self.nodes
            .objects
            .get(name)
            .is_some_and(ApiNode::is_leaving)
    }

    /// Why changes do not arrive.
    pub fn problem(&self) -> Option<Problem> {
        self.states().iter().find_map(|state| state.problem.clone())
    }

    /// Has the objects written to disk, the later the more there are: the file is always written as a whole.
    pub fn schedule_store(&mut self, services: usize) {
        self.store_at.get_or_insert_with(|| {
            Instant::now() + STORE_DELAY_PER_SERVICE.mul_f64(services as f64)
        });
    }

    /// Starts a scheduled write.
    pub fn store(&mut self) {
        if self.store_at.take().is_none() {
            return;
        }
        let compiler = self.compiler.clone();
        self.cache
            .store_with(move || Some(compiler.lock().snapshot()));
        let compiler = self.compiler.clone();
        self.owners
            .store_with(move || Some(compiler.lock().contested_frontends()));
    }

    fn states(&self) -> [&WatchState; 4] {
        [
            &self.services,
            &self.slices,
            &self.nodes.state,
            &self.ranges.state,
        ]
    }

    /// Adds the stored objects of all kinds that are not complete, except those that a list has already brought.
    fn restore(&mut self) {
        if self.states().iter().any(|state| state.is_restored) {
            return;
        }
        let Some(snapshot) = self.cache.load() else {
            return;
        };
        let compiler: &mut Compiler = &mut self.compiler.lock();
        if self.services.restore() {
            self.watches
                .services
                .assume_known(snapshot.services.keys().cloned());
            for (key, service) in snapshot.services {
                if !compiler.services().contains_key(&key) {
                    compiler.set_service(key, Some(service));
                }
            }
        }
        if self.slices.restore() {
            self.watches
                .slices
                .assume_known(snapshot.slices.keys().cloned());
            for (key, slice) in snapshot.slices {
                if !compiler.slices().contains_key(&key) {
                    compiler.set_slice(key, Some(slice));
                }
            }
        }
        let (environment, stored) = (compiler.next_environment_mut(), snapshot.environment);
        if self.nodes.state.restore() {
            environment.zone = stored.zone;
            environment.node_addresses = stored.node_addresses;
            environment.pod_cidrs = stored.pod_cidrs;
            environment.all_node_addresses = stored.all_node_addresses;
        }
        if self.ranges.state.restore() {
            environment.service_cidrs = stored.service_cidrs;
        }
    }
}

impl WatchState {
    fn apply<T>(&mut self, event: Event<T>) -> Effect<T> {
        match event {
            Event::Set { key, object, .. } => return Effect::Set(key, Some(object)),
            Event::Remove { key, .. } => return Effect::Set(key, None),
            Event::Overdue => return Effect::Restore,
            Event::Synced { .. } => self.is_listed = true,
            Event::Failed(failure) => self.problem = Some(failure.error.problem),
            Event::Recovered => self.problem = None,
            Event::Listing { .. } | Event::Restored => {}
        }
        Effect::Nothing
    }

    /// Returns whether the kind needs the copy on disk.
    fn restore(&mut self) -> bool {
        self.is_restored = !self.is_listed;
        self.is_restored
    }
}

impl<T: PartialEq> SmallKind<T> {
    /// Returns whether the copy on disk is needed.
    fn apply(&mut self, event: Event<T>) -> bool {
        match self.state.apply(event) {
            Effect::Set(key, Some(object)) => {
                self.is_applied &= self.objects.get(&key) == Some(&object);
                self.objects.insert(key, object);
            }
            Effect::Set(key, None) => self.is_applied &= self.objects.remove(&key).is_none(),
            Effect::Restore => return true,
            Effect::Nothing => {}
        }
        false
    }

    /// The objects, if they are complete and have changed since the last call.
    fn take_change(&mut self) -> Option<&BTreeMap<Key, T>> {
        (self.state.is_listed && !std::mem::replace(&mut self.is_applied, true))
            .then_some(&self.objects)
    }
}
