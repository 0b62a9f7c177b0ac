//! The Services and EndpointSlices, decoded once for all features.
//!
//! Each reader holds the set of keys that changed since its last read. A slow reader therefore
//! blocks nothing and only accumulates keys, and a new reader starts with all keys instead of
//! causing another list request. The watches stop when the last reader is dropped.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::{Arc, Weak};

use k8s_client::{Client, Event, Subscription};
use node_api::config::Config;
use node_api::state_files;
use parking_lot::Mutex;
use services::api::{ApiService, ApiSlice};
use services::{Key, Store};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::progress::{Origin, WatchProgress};

/// Creates readers of the store. Clones share the same store.
#[derive(Clone, Debug, Default)]
pub struct ServiceStore(Arc<Mutex<Weak<RunningStore>>>);

/// The store while it has readers. Dropping it ends the task with the watches.
#[derive(Debug)]
struct RunningStore {
    content: Arc<Mutex<StoreContent>>,
    _task: JoinSet<()>,
}

#[derive(Debug, Default)]
struct StoreContent {
    store: Store,
    services: WatchProgress,
    slices: WatchProgress,
    readers: Vec<Weak<ReaderInbox>>,
}

/// What one reader has not seen yet.
#[derive(Debug, Default)]
struct ReaderInbox {
    keys: Mutex<ChangedKeys>,
    wake: Notify,
}

/// The objects that were added, replaced or removed.
#[derive(Debug, Default)]
pub struct ChangedKeys {
    /// The changed Services, including those of changed slices.
    pub services: BTreeSet<Key>,
    pub slices: BTreeSet<Key>,
}

/// One feature's access to the store, from any thread.
#[derive(Debug)]
pub struct ServiceReader {
    running: Arc<RunningStore>,
    inbox: Arc<ReaderInbox>,
}

impl ServiceStore {
    /// A new reader. The first one starts the watches. Unless the configuration needs endpoints,
    /// the store has neither slices nor journals.
    pub fn reader(&self, client: &Client, config: &Config) -> ServiceReader {
        let mut current = self.0.lock();
        let running = match current.upgrade() {
            Some(running) => running,
            None => Arc::new(RunningStore::start(client, config)),
        };
        *current = Arc::downgrade(&running);
        let inbox = running.content.lock().add_reader();
        ServiceReader { running, inbox }
    }
}

impl RunningStore {
    fn start(client: &Client, config: &Config) -> Self {
        let content = Arc::default();
        let mut task = JoinSet::new();
        task.spawn(follow(client.clone(), config.clone(), Arc::clone(&content)));
        Self {
            content,
            _task: task,
        }
    }
}

impl ServiceReader {
    /// Waits until [`Self::read`] may have changes to report. Cancel-safe.
    pub async fn changed(&self) {
        self.inbox.wake.notified().await;
    }

    /// Passes the changes since the last call to `apply`, during which the store is locked. Returns
    /// the progress of Services and slices together.
    pub fn read(&self, apply: impl FnOnce(&Store, ChangedKeys)) -> WatchProgress {
        let content = self.running.content.lock();
        let changed = std::mem::take(&mut *self.inbox.keys.lock());
        apply(&content.store, changed);
        content.services.and(&content.slices)
    }
}

/// Watches the Services and, if the configuration needs them, the slices, and applies their events
/// to `content`.
async fn follow(client: Client, config: Config, content: Arc<Mutex<StoreContent>>) {
    let mut services: Subscription<ApiService>;
    let mut slices: Option<Subscription<ApiSlice>> = None;
    if config.needs_endpoints() {
        services = super::subscribe(&client, &config, state_files::SERVICES);
        slices = Some(super::subscribe(&client, &config, state_files::SLICES));
    } else {
        // Slices aren't watched, so don't make readers wait for them.
        content.lock().slices.origin = Origin::ApiServer;
        services = client.subscribe();
    }
    loop {
        let next_slice = async {
            match &mut slices {
                Some(slices) => slices.next().await,
                None => pending().await,
            }
        };
        tokio::select! {
            event = services.next() => content.lock().handle_service_event(event),
            event = next_slice => content.lock().handle_slice_event(event),
        }
    }
}

impl StoreContent {
    /// Registers the inbox of a new reader, for which all objects count as changed.
    fn add_reader(&mut self) -> Arc<ReaderInbox> {
        let inbox = Arc::new(ReaderInbox {
            keys: Mutex::new(ChangedKeys {
                services: self.store.services().keys().cloned().collect(),
                slices: self.store.slices().keys().cloned().collect(),
            }),
            wake: Notify::new(),
        });
        inbox.wake.notify_one();
        self.readers.retain(|reader| reader.strong_count() > 0);
        self.readers.push(Arc::downgrade(&inbox));
        inbox
    }

    fn handle_service_event(&mut self, event: Event<ApiService>) {
        // `apply` returns `None` for an event about the watch itself, which it records in the
        // progress.
        let Some((key, object)) = self.services.apply(event) else {
            self.wake_readers();
            return;
        };
        // A headless or ExternalName Service has no model, and counts as deleted.
        let service = object.and_then(ApiService::into_model).map(Arc::new);
        let has_changed = self.store.set_service(key.clone(), service);
        if has_changed {
            self.note_change(&[key], None);
        }
    }

    fn handle_slice_event(&mut self, event: Event<ApiSlice>) {
        let Some((key, object)) = self.slices.apply(event) else {
            self.wake_readers();
            return;
        };
        let slice = object.and_then(ApiSlice::into_model).map(Arc::new);
        // The result names the Services whose endpoints have changed.
        let services = self.store.set_slice(key.clone(), slice);
        if !services.is_empty() {
            self.note_change(&services, Some(&key));
        }
    }

    /// Adds the keys to all inboxes. Readers are not woken for each object of the first list.
    fn note_change(&self, services: &[Key], slice: Option<&Key>) {
        for reader in self.readers.iter().filter_map(Weak::upgrade) {
            let mut keys = reader.keys.lock();
            keys.services.extend(services.iter().cloned());
            keys.slices.extend(slice.cloned());
        }
        if self.services.origin.min(self.slices.origin) >= Origin::Disk {
            self.wake_readers();
        }
    }

    fn wake_readers(&self) {
        for reader in self.readers.iter().filter_map(Weak::upgrade) {
            reader.wake.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use k8s_client::testing::Server;
    use serde_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_reader_does_not_block_others_and_late_reader_causes_no_relist() {
        let (mut server, client) = Server::http2();
        let (store, config) = (ServiceStore::default(), Config::default());
        let slow = store.reader(&client, &config);
        server.list().await.items(10, &[]);
        let watch = server.watch(10).await.open();
        for number in 0..200 {
            let metadata = json!({"namespace": "x", "name": (number % 50).to_string()});
            watch.event(
                "MODIFIED",
                &json!({"metadata": metadata, "spec": {"clusterIP": format!("10.96.0.{number}")}}),
            );
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        let late = store.reader(&client, &config);
        assert!(
            server
                .request_within(Duration::from_secs(60))
                .await
                .is_none()
        );
        for reader in [late, slow] {
            reader.changed().await;
            let progress = reader.read(|store, changed| {
                assert_eq!(changed.services.len(), 50);
                assert_eq!(
                    store.services()["x/49"].cluster_ips[0].to_string(),
                    "10.96.0.199"
                );
            });
            assert_eq!(progress.origin, Origin::ApiServer);
        }
        drop(watch);
        assert!(
            server
                .request_within(Duration::from_secs(60))
                .await
                .is_none()
        );
    }
}
