//! The addresses at which this node can reach API servers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use k8s_client::{Client, Endpoints};
use node_api::config::Config;
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::debug;

use crate::core::State;
use crate::core::cache::Cache;

const LOOKUP_INTERVAL: Duration = Duration::from_secs(30);

/// The known API server addresses. Empty unless `services` is enabled.
#[derive(Debug, Default)]
pub struct ApiServers {
    /// The current and former endpoints of `default/kubernetes`.
    endpoints: Vec<SocketAddr>,
    /// The addresses of the client's configured servers, by host and port.
    configured: BTreeMap<(String, u16), Vec<SocketAddr>>,
}

impl ApiServers {
    pub fn addresses(&self) -> BTreeSet<SocketAddr> {
        self.configured
            .values()
            .flatten()
            .chain(&self.endpoints)
            .copied()
            .collect()
    }
}

/// Starts the tasks that publish the [`ApiServers`] and let the client use the endpoints of the
/// `default/kubernetes` Service, which are saved for the next start. If `endpoints` is `None`, only
/// the configured servers are published.
pub(super) fn follow(
    state: &State,
    config: &Config,
    client: &Client,
    endpoints: Option<Endpoints>,
) {
    let out = state.output::<ApiServers>();
    for host in client.hosts() {
        tokio::spawn(resolve(host.clone(), out.clone()));
    }
    let Some(endpoints) = endpoints else { return };
    let consequence = "after a reboot, only the configured API servers are known";
    let cache: Cache<Vec<SocketAddr>> = Cache::new(
        state,
        node_api::state_files::API_SERVERS.path(&config.state_dir),
        consequence,
    );
    // If the file is unusable, `load` logs that and the watch supplies the endpoints.
    let known = cache.load().unwrap_or_default();
    out.send_modify(|servers| servers.endpoints.clone_from(&known));
    tokio::spawn(client.follow_endpoints(endpoints, known, move |new| {
        out.send_modify(|servers| servers.endpoints.clone_from(&new));
        cache.store(new);
    }));
}

/// Publishes a configured server's addresses, re-resolving a hostname periodically. A failed lookup
/// keeps the previous addresses.
async fn resolve(server: (String, u16), out: watch::Sender<ApiServers>) {
    let (host, _) = &server;
    let is_name = host.parse::<IpAddr>().is_err();
    loop {
        match lookup_host(server.clone()).await {
            Ok(addresses) => out.send_modify(|servers| {
                servers
                    .configured
                    .insert(server.clone(), addresses.collect());
            }),
            Err(error) => debug!(%error, %host, "cannot resolve the name of an API server"),
        }
        if !is_name {
            return;
        }
        sleep(LOOKUP_INTERVAL).await;
    }
}
