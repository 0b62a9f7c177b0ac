//! The Services and EndpointSlices, decoded once for all features.
//!
//! A reader has the set of keys that have changed since it last looked. So a slow reader delays nothing and needs no more than those keys,
//! and a late one begins with all keys instead of a list. The watches end with the last reader.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::{Arc, Weak};

use base::sync::Mutex;
use k8s_client::{Client, Subscription};
use node_api::config::Config;
use node_api::state_files;
use services::api::{ApiService, ApiSlice};
use services::{Key, Service, Slice, Store};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::former_copy::FormerCopy;
use super::progress::{Origin, Progress};

/// The source of readers. Clones share the store.
#[derive(Clone, Debug, Default)]
pub struct ServiceStore(Arc<Mutex<Weak<Running>>>);

#[derive(Debug)]
struct Running {
    content: Arc<Mutex<Content>>,
    _task: JoinSet<()>,
}

#[derive(Debug, Default)]
struct Content {
    store: Store,
    services: Progress,
    slices: Progress,
    readers: Vec<Weak<Inbox>>,
}

#[derive(Debug, Default)]
struct Inbox {
    keys: Mutex<ChangedKeys>,
    wake: Notify,
}

/// The objects that were added, replaced or removed.
#[derive(Debug, Default)]
pub struct ChangedKeys {
    /// Also the Services of changed slices.
    pub services: BTreeSet<Key>,
    pub slices: BTreeSet<Key>,
}

/// One feature's access to the store. It can be used on any thread.
#[derive(Debug)]
pub struct Reader {
    running: Arc<Running>,
    inbox: Arc<Inbox>,
}

impl ServiceStore {
    /// Unless the configuration needs endpoints, the store has neither slices nor journals.
    pub fn reader(&self, client: &Client, config: &Config) -> Reader {
        let mut current = self.0.lock();
        let running = current.upgrade().unwrap_or_else(|| {
            let (content, mut task) = (Arc::default(), JoinSet::new());
            task.spawn(follow(client.clone(), config.clone(), Arc::clone(&content)));
            Arc::new(Running {
                content,
                _task: task,
            })
        });
        *current = Arc::downgrade(&running);
        let mut content = running.content.lock();
        let inbox = Arc::new(Inbox {
            keys: Mutex::new(ChangedKeys {
                services: content.store.services().keys().cloned().collect(),
                slices: content.store.slices().keys().cloned().collect(),
            }),
            wake: Notify::new(),
        });
        inbox.wake.notify_one();
        content.readers.retain(|reader| reader.strong_count() > 0);
        content.readers.push(Arc::downgrade(&inbox));
        drop(content);
        Reader { running, inbox }
    }
}

impl Reader {
    /// Returns when [`Self::read`] may have news. Cancel-safe.
    pub async fn changed(&self) {
        self.inbox.wake.notified().await;
    }

    /// Passes the changes since the last call to `apply`, during which the store is locked.
    pub fn read(&self, apply: impl FnOnce(&Store, ChangedKeys)) -> Progress {
        let content = self.running.content.lock();
        apply(&content.store, std::mem::take(&mut self.inbox.keys.lock()));
        content.services.and(&content.slices)
    }
}

async fn follow(client: Client, config: Config, content: Arc<Mutex<Content>>) {
    let (mut services, mut slices): (Subscription<ApiService>, Option<Subscription<ApiSlice>>) =
        if config.needs_endpoints() {
            (
                super::subscribe(&client, &config, state_files::SERVICES),
                Some(super::subscribe(&client, &config, state_files::SLICES)),
            )
        } else {
            content.lock().slices.origin = Origin::ApiServer;
            (client.subscribe(), None)
        };
    loop {
        let next_slice = async {
            match &mut slices {
                Some(slices) => (slices.next().await, slices),
                None => pending().await,
            }
        };
        tokio::select! {
            event = services.next() => {
                let mut content = content.lock();
                match content.services.apply(event) {
                    Some((key, object)) => content.set_service(key, object.and_then(ApiService::into_model).map(Arc::new)),
                    None => services.assume_known(content.restore_services(&config)),
                }
            }
            (event, slices) = next_slice => {
                let mut content = content.lock();
                match content.slices.apply(event) {
                    Some((key, object)) => content.set_slice(key, object.and_then(ApiSlice::into_model).map(Arc::new)),
                    None => slices.assume_known(content.restore_slices(&config)),
                }
            }
        }
    }
}

impl Content {
    fn set_service(&mut self, key: Key, service: Option<Arc<Service>>) {
        if self.store.set_service(key.clone(), service) {
            self.note_change(&[key], None);
        }
    }

    fn set_slice(&mut self, key: Key, slice: Option<Arc<Slice>>) {
        let services = self.store.set_slice(key.clone(), slice);
        if !services.is_empty() {
            self.note_change(&services, Some(&key));
        }
    }

    /// Readers are not woken for each object of the first list.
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

    /// After a change of the progress: adds the objects of the former copy if they are needed, and returns their keys.
    fn restore_services(&mut self, config: &Config) -> Vec<Key> {
        let mut stored = former_copy(&mut self.services, config).services;
        stored.retain(|key, _| !self.store.services().contains_key(key));
        for (key, service) in &stored {
            self.set_service(key.clone(), Some(Arc::clone(service)));
        }
        self.wake_readers();
        stored.into_keys().collect()
    }

    /// As [`Self::restore_services`].
    fn restore_slices(&mut self, config: &Config) -> Vec<Key> {
        let mut stored = former_copy(&mut self.slices, config).slices;
        stored.retain(|key, _| !self.store.slices().contains_key(key));
        for (key, slice) in &stored {
            self.set_slice(key.clone(), Some(Arc::clone(slice)));
        }
        self.wake_readers();
        stored.into_keys().collect()
    }
}

/// Empty unless the kind is overdue.
fn former_copy(progress: &mut Progress, config: &Config) -> FormerCopy {
    if progress.origin == Origin::Overdue
        && let Some(copy) = FormerCopy::load(config)
    {
        progress.origin = Origin::Disk;
        return copy;
    }
    FormerCopy::default()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use k8s_client::testing::Server;
    use serde_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_reader_delays_no_other_and_a_late_one_causes_no_list() {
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
