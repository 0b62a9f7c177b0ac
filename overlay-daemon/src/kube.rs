//! The daemon's only client of the API server, which the features share.

use std::net::SocketAddr;
use std::sync::Arc;

use k8s_client::Client;
use model::Problem;
use model::config::Config;
use tokio::sync::OnceCell;

use crate::core::SharedLayer;
use crate::core::State;
use crate::core::cache::Cache;
use crate::core::produces;

produces!(SharedLayer: SharedClient);

#[derive(Clone, Debug, Default)]
struct SharedClient(Arc<OnceCell<Client>>);

/// The first call creates the client. Call it on the thread that the features share, because the client spawns tasks.
///
/// # Errors
/// `kubeconfig`, the service account or a proxy variable is invalid.
pub async fn client(state: &State, config: &Config) -> Result<Client, Problem> {
    let create = async || {
        let (client, endpoints) = Client::load(config).await?;
        if let Some(endpoints) = endpoints {
            let consequence = "after a reboot, only the configured API servers are known";
            let cache: Cache<Vec<SocketAddr>> = Cache::new(
                state,
                model::state_files::API_SERVERS.path(&config.state_dir),
                consequence,
            );
            let known = cache.load().unwrap_or_default();
            tokio::spawn(client.follow_endpoints(endpoints, known, move |new| cache.store(new)));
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
