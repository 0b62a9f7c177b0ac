//! The API server client, one per process.
//!
//! Each subscription starts a reflector task, which lists and watches one kind and sends the
//! objects to the [`Subscription`]. One-off requests, such as patches, go directly to the
//! transport. Watches and requests share the transport's connection.

mod events;
mod list;
mod namespaced;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use node_api::Problem;
use node_api::config::Config;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;

pub use self::events::ObjectEvent;
use super::journal::Journal;
use super::kubeconfig::Failover;
use super::messages::Metadata;
use super::reflector::{self, Signals};
use super::subscription::Recorder;
use super::transport::Transport;
use super::{ApiError, Endpoints, Kind, Resource, Scope, Subscription, kubeconfig};

/// Owner of the daemon's fields in `managedFields`.
const FIELD_MANAGER: &str = "heddle";

/// An API server client. Clones share the connection.
#[derive(Clone, Debug)]
pub struct Client {
    transport: Transport,
    server: Arc<str>,
    /// Host and port of each configured server.
    hosts: Arc<[(String, u16)]>,
    signals: Signals,
    journals: Arc<Mutex<Vec<Journal>>>,
}

impl Client {
    /// Creates a client for the configured servers and credentials, without contacting a server.
    /// Its tasks run on the caller's runtime; a [`Subscription`] can be read on any thread.
    ///
    /// If `services` is enabled, also returns the [`Endpoints`] to pass to
    /// [`Self::follow_endpoints`].
    ///
    /// # Errors
    /// `kubeconfig`, the service account or a proxy variable is invalid.
    pub fn load(config: &Config) -> Result<(Self, Option<Endpoints>), Problem> {
        // With `services`, the daemon translates the ClusterIP of the API servers itself, so it
        // must also reach them without that address.
        let failover = if config.services {
            Failover::Endpoints
        } else {
            Failover::Configured
        };
        Self::load_with(config, failover)
    }

    /// Like [`Self::load`], but for a process without persistent storage. If `api_servers` is set,
    /// the client also follows the endpoints, and uses the ClusterIP as a last resort.
    pub fn load_stateless(config: &Config) -> Result<Self, Problem> {
        let failover = if config.api_servers.is_empty() {
            Failover::Configured
        } else {
            Failover::EndpointsAndClusterIp
        };
        let (client, endpoints) = Self::load_with(config, failover)?;
        if let Some(endpoints) = endpoints {
            // No endpoints are known from an earlier run, and `drop` stores none for the next.
            tokio::spawn(client.follow_endpoints(endpoints, Vec::new(), drop));
        }
        Ok(client)
    }

    fn load_with(
        config: &Config,
        failover: Failover,
    ) -> Result<(Self, Option<Endpoints>), Problem> {
        let access = kubeconfig::load(config, failover)?;
        let client = Self {
            hosts: access.hosts.into(),
            ..Self::new(access.transport, &access.server)
        };
        Ok((client, access.endpoints))
    }

    /// Uses the `known` endpoints at once, and returns the task that follows the current ones. It
    /// passes each new list to `store`.
    pub fn follow_endpoints<S: Fn(Vec<SocketAddr>)>(
        &self,
        endpoints: Endpoints,
        known: Vec<SocketAddr>,
        store: S,
    ) -> impl Future<Output = Infallible> + use<S> {
        endpoints.follow(self.subscribe_unscoped(), known, store)
    }

    pub(super) fn new(transport: Transport, server: &str) -> Self {
        Self {
            transport,
            server: server.into(),
            hosts: Arc::default(),
            signals: Signals::default(),
            journals: Arc::default(),
        }
    }

    /// The URL of the API server.
    pub fn server(&self) -> &str {
        &self.server
    }

    /// Host and port of each configured server.
    pub fn hosts(&self) -> &[(String, u16)] {
        &self.hosts
    }

    /// Subscribes to all objects of a kind.
    pub fn subscribe<T: Resource>(&self) -> Subscription<T> {
        let mut subscription = self.subscribe_unscoped();
        subscription.set_scope(Scope::All);
        subscription
    }

    /// Creates a subscription that watches nothing until [`Subscription::set_scope`] is called.
    pub fn subscribe_unscoped<T: Resource>(&self) -> Subscription<T> {
        self.start_watch(None)
    }

    /// Like [`Self::subscribe_unscoped`], but keeps a journal at `path`. The journal stores
    /// serialized models, so `T` must survive a serde round trip unchanged.
    pub fn subscribe_stored<T: Resource + Serialize>(&self, path: &Path) -> Subscription<T> {
        let journal = Journal::new(path);
        self.journals.lock().push(journal.clone());
        self.start_watch(Some(Recorder {
            journal,
            encode: serde_json::to_vec::<T>,
        }))
    }

    fn start_watch<T: Resource>(&self, recorder: Option<Recorder<T>>) -> Subscription<T> {
        let journal = recorder.as_ref().map(|recorder| recorder.journal.clone());
        let reflector = reflector::spawn(
            T::KIND,
            self.transport.clone(),
            self.signals.clone(),
            journal,
        );
        Subscription::new(reflector, recorder)
    }

    /// Writes the pending changes of all journals.
    pub async fn flush(&self) {
        let journals = self.journals.lock().clone();
        futures_util::future::join_all(journals.iter().map(Journal::flush)).await;
    }

    /// Reads one key of a ConfigMap, without a watch. Returns `None` if it lacks the key.
    ///
    /// # Errors
    /// The server is unreachable, has no such object, or refuses the request.
    pub async fn config_map_value(
        &self,
        namespace: &str,
        name: &str,
        key: &str,
    ) -> Result<Option<String>, ApiError> {
        let kind = Kind::new("/api/v1/configmaps");
        let object: Value = self.get(kind, namespace, name).await?;
        Ok(object["data"][key].as_str().map(str::to_owned))
    }

    /// Sends a strategic merge patch for the status of a cluster-scoped object. Returns its new
    /// resource version, if the answer has one.
    ///
    /// # Errors
    /// The server is unreachable, or refuses the patch.
    pub async fn patch_status<T: Resource>(
        &self,
        name: &str,
        patch: &Value,
    ) -> Result<Option<u64>, ApiError> {
        let object = self.send_status_patch::<T>(name, "", patch).await?;
        // The patch has succeeded even if the answer has no numeric version.
        Ok(Metadata::of(&object).and_then(|metadata| metadata.resource_version.parse().ok()))
    }

    /// Like [`Client::patch_status`], but the server only validates the patch.
    ///
    /// # Errors
    /// The server is unreachable, or would refuse the patch.
    pub async fn try_status_patch<T: Resource>(
        &self,
        name: &str,
        patch: &Value,
    ) -> Result<(), ApiError> {
        let sent = self.send_status_patch::<T>(name, "&dryRun=All", patch);
        sent.await.map(drop)
    }

    async fn send_status_patch<T: Resource>(
        &self,
        name: &str,
        options: &str,
        patch: &Value,
    ) -> Result<hyper::body::Bytes, ApiError> {
        let resource = format!("{}/status", T::KIND.plural());
        let name: String = form_urlencoded::byte_serialize(name.as_bytes()).collect();
        let path = format!("{}/{name}/status", T::KIND.path);
        self.patch_path(&resource, &path, options, patch).await
    }
}
