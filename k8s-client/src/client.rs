//! The client of the API server. A process has one.

mod list;
mod namespaced;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use model::Problem;
use model::config::Config;
use serde_json::Value;
use tokio::sync::watch;

use super::error::Action;
use super::messages::Metadata;
use super::reflector::{self, ReflectorHandle};
use super::transport::Transport;
use super::{ApiError, Endpoints, Kind, Resource, Scope, Subscription, kubeconfig};

/// Owner of the daemon's fields in `managedFields`.
const FIELD_MANAGER: &str = "heddle";

/// The client. Clones share the connection and the watches.
#[derive(Clone, Debug)]
pub struct Client {
    transport: Transport,
    server: Arc<str>,
    /// By the path of the kind.
    reflectors: Arc<Mutex<BTreeMap<&'static str, ReflectorHandle>>>,
    restores: watch::Sender<u64>,
}

impl Client {
    /// A client for the servers and credentials of the configuration. It does not contact a server yet. Its tasks run on the caller's
    /// runtime; a [`Subscription`] can be read on any thread.
    ///
    /// With `services`, it also returns the [`Endpoints`], for [`Self::follow_endpoints`].
    ///
    /// # Errors
    /// `kubeconfig`, the service account or a proxy variable is invalid.
    pub async fn load(config: &Config) -> Result<(Self, Option<Endpoints>), Problem> {
        let access = kubeconfig::load(config).await?;
        Ok((
            Self::new(access.transport, &access.server),
            access.endpoints,
        ))
    }

    /// Uses the `known` endpoints at once, and returns the task that follows the current ones. It passes each new list to `store`.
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
            reflectors: Arc::default(),
            restores: watch::Sender::default(),
        }
    }

    /// The URL of the API server.
    pub fn server(&self) -> &str {
        &self.server
    }

    /// Subscribes to all objects of a kind.
    pub fn subscribe<T: Resource>(&self) -> Subscription<T> {
        let subscription = self.subscribe_unscoped();
        subscription.set_scope(Scope::All);
        subscription
    }

    /// Subscribes to no objects, until [`Subscription::set_scope`] is called.
    pub fn subscribe_unscoped<T: Resource>(&self) -> Subscription<T> {
        let reflector = self
            .reflectors
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(T::KIND.path)
            .or_insert_with(|| {
                reflector::spawn(T::KIND, self.transport.clone(), self.restores.clone())
            })
            .clone();
        Subscription::new(reflector)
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

    /// Sends a strategic merge patch for the status of a cluster-scoped object. Returns its new resource version, if the answer has
    /// one.
    ///
    /// # Errors
    /// The server is unreachable, or refuses the patch.
    pub async fn patch_status<T: Resource>(
        &self,
        name: &str,
        patch: &Value,
    ) -> Result<Option<u64>, ApiError> {
        let action = Action {
            verb: "patch",
            resource: &format!("{}/status", T::KIND.plural()),
        };
        let name: String = form_urlencoded::byte_serialize(name.as_bytes()).collect();
        let target = format!(
            "{}/{name}/status?fieldManager={FIELD_MANAGER}",
            T::KIND.path
        );
        let object = self
            .transport
            .patch(action, &target, patch.to_string().into())
            .await?;
        Ok(Metadata::of(&object).and_then(|metadata| metadata.resource_version.parse().ok()))
    }
}
