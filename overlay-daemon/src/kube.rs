//! Kubernetes support shared by all features: the daemon's single API client, the Service store,
//! and Events about Services.
//!
//! # Terms
//! - *store*: the shared copy of the Services and their EndpointSlices
//! - *journal*: the on-disk copy of all objects of one kind, used if the API server is unreachable
//!   at startup
//! - *overdue*: a kind of object is overdue if its initial list is late and there is no journal to
//!   use instead
//! - *notice*: an ongoing problem with an object, reported as an Event

mod api_servers;
pub mod external_addresses;
pub mod notices;
pub mod progress;
pub mod service_store;

use std::io::ErrorKind;
use std::sync::Arc;

use k8s_client::{Client, Resource, Scope, Subscription};
use node_api::Problem;
use node_api::config::Config;
use node_api::state_files::{self, StateFile};
use serde::Serialize;
use tokio::sync::OnceCell;
use tracing::warn;

pub use self::api_servers::ApiServers;
use crate::core::{Context, SharedLayer, State, produces};

produces!(SharedLayer: SharedClient, ApiServers, service_store::ServiceStore);

#[derive(Clone, Debug, Default)]
struct SharedClient(Arc<OnceCell<Client>>);

/// Deletes unused state files, and arranges for the journals to be flushed at exit.
///
/// The unused files are those of earlier releases, and the Service and EndpointSlice journals if no
/// feature needs them. These journals would be stale by the time such a feature is enabled again.
pub fn start(context: &mut Context) {
    forget(&context.config, &state_files::OBSOLETE);
    if !context.config.needs_endpoints() {
        forget(
            &context.config,
            &[state_files::SERVICES, state_files::SLICES],
        );
    }
    let state = context.state.clone();
    context.at_exit(async move {
        if let Some(client) = existing_client(&state) {
            client.flush().await;
        }
    });
}

/// Deletes cached copies of objects from disk. Failures are only logged.
pub fn forget(config: &Config, files: &[StateFile]) {
    for file in files {
        let path = file.path(&config.state_dir);
        match std::fs::remove_file(&path) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => warn!("cannot delete {}: {error}", path.display()),
        }
    }
}

/// Returns the daemon's client, creating it on first use. Call this on the features' shared thread,
/// because the client spawns tasks.
///
/// # Errors
/// `kubeconfig`, the service account or a proxy variable is invalid.
pub async fn client(state: &State, config: &Config) -> Result<Client, Problem> {
    let create = async || {
        let (client, endpoints) = Client::load(config)?;
        if config.services {
            api_servers::follow(state, config, &client, endpoints);
        }
        Ok(client)
    };
    let SharedClient(client) = state.shared();
    client.get_or_try_init(create).await.cloned()
}

/// The client, if a feature has created it.
pub fn existing_client(state: &State) -> Option<Client> {
    state.shared::<SharedClient>().0.get().cloned()
}

/// Subscribes to all objects of a kind and caches them in `journal`.
pub fn subscribe<T: Resource + Serialize>(
    client: &Client,
    config: &Config,
    journal: StateFile,
) -> Subscription<T> {
    let mut subscription = client.subscribe_stored(&journal.path(&config.state_dir));
    subscription.set_scope(Scope::All);
    subscription
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn obsolete_copies_are_deleted_at_startup() {
        let directory = tempfile::tempdir().unwrap();
        let files =
            ["policy.json", "proxy.json", "pods.jsonl"].map(|name| directory.path().join(name));
        for file in &files {
            std::fs::write(file, "{}").unwrap();
        }
        let config = Config {
            state_dir: directory.path().into(),
            ..Config::default()
        };
        start(&mut Context::new(config, &[]));
        assert_eq!(files.map(|file| file.exists()), [false, false, true]);
    }
}
