//! Follows the endpoints of the Service `default/kubernetes`, so that the daemon can reach the API
//! without relying on ClusterIP translation.
//!
//! The addresses in the Service's EndpointSlice become further [`Servers`], and are stored for the
//! next start. A client that had to begin with the ClusterIP moves to one of them as soon as it is
//! reachable.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use itertools::Itertools;
use k8s_access::dialer;
use k8s_access::proxy::Proxy;
use serde::Deserialize;
use tokio::time::{Instant, sleep_until};
use tower::BoxError;

use super::servers::{Server, Servers};
use super::{Event, Kind, Resource, Scope, Subscription};

/// The certificate of each API server has this name, but not necessarily its address.
const TLS_NAME: &str = "kubernetes.default.svc";
const MAX_ENDPOINTS: usize = 16;
/// How long to wait after learning endpoints before leaving the ClusterIP. A watch that broke in
/// its first second would count as a failure.
const MOVE_DELAY: Duration = Duration::from_secs(3);
/// The interval between further attempts to leave the ClusterIP, and each attempt's timeout.
const MOVE_INTERVAL: Duration = Duration::from_secs(30);

/// The slice that the API servers maintain themselves.
#[derive(Debug, Deserialize)]
pub(super) struct Slice {
    endpoints: Option<Vec<SliceEndpoint>>,
    ports: Option<Vec<SlicePort>>,
}

#[derive(Debug, Deserialize)]
struct SliceEndpoint {
    addresses: Vec<IpAddr>,
}

#[derive(Debug, Deserialize)]
struct SlicePort {
    name: Option<String>,
    port: Option<u16>,
}

impl Resource for Slice {
    /// Uses a separate watch, so it doesn't have to wait for the list of all slices.
    const KIND: Kind = Kind::new("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices");
}

impl Slice {
    /// The first address of each endpoint, with the port `https`. Empty without that port.
    fn addresses(&self) -> Vec<SocketAddr> {
        let mut ports = self.ports.iter().flatten();
        let https = ports.find(|port| port.name.as_deref() == Some("https"));
        let Some(port) = https.and_then(|https| https.port) else {
            return Vec::new();
        };
        let endpoints = self.endpoints.iter().flatten();
        endpoints
            .filter_map(|endpoint| endpoint.addresses.first())
            .map(|address| SocketAddr::new(*address, port))
            .collect()
    }
}

/// Returns the current endpoints followed by the former ones. Former endpoints are kept because,
/// when servers go down one after another, any of them may come back first.
fn merge(current: Vec<SocketAddr>, former: &[SocketAddr]) -> Vec<SocketAddr> {
    let all = current.into_iter().chain(former.iter().copied());
    all.unique().take(MAX_ENDPOINTS).collect()
}

/// Adds endpoints to the list of servers. They use the first configured server's credentials and
/// proxy.
#[allow(missing_debug_implementations, reason = "it contains credentials")]
pub struct Endpoints {
    pub(crate) servers: Arc<Servers>,
    pub(crate) config: k8s_access::Config,
    pub(crate) proxy: Option<Proxy>,
}

impl Endpoints {
    /// Uses the `known` endpoints at once, and returns the task that follows the slice and passes
    /// each new list to `store`.
    pub(super) fn follow<S: Fn(Vec<SocketAddr>)>(
        self,
        mut slices: Subscription<Slice>,
        mut known: Vec<SocketAddr>,
        store: S,
    ) -> impl Future<Output = Infallible> + use<S> {
        known.truncate(MAX_ENDPOINTS);
        self.apply(&known);
        slices.set_scope(Scope::Fields("metadata.name=kubernetes".into()));
        self.run(slices, store, known)
    }

    async fn run(
        self,
        mut slices: Subscription<Slice>,
        store: impl Fn(Vec<SocketAddr>),
        mut known: Vec<SocketAddr>,
    ) -> Infallible {
        let mut move_at = Instant::now() + MOVE_INTERVAL;
        loop {
            tokio::select! {
                event = slices.next() => {
                    // Ignore other events: keep the known endpoints even if the slice is deleted or
                    // its watch fails.
                    let Event::Set { object: slice, .. } = event else {
                        continue;
                    };
                    let merged = merge(slice.addresses(), &known);
                    if merged != known {
                        known = merged;
                        self.apply(&known);
                        store(known.clone());
                    }
                    move_at = move_at.min(Instant::now() + MOVE_DELAY);
                }
                () = sleep_until(move_at) => {
                    // A server may accept the connection and never complete the handshake. The next
                    // attempt follows in any case.
                    let _ = tokio::time::timeout(MOVE_INTERVAL, self.servers.leave_cluster_ip()).await;
                    move_at = Instant::now() + MOVE_INTERVAL;
                }
            }
        }
    }

    /// Replaces the endpoints in the list of servers.
    fn apply(&self, addresses: &[SocketAddr]) {
        let mut servers = Vec::new();
        for address in addresses {
            match self.server_at(*address) {
                Ok(server) => servers.push(server),
                Err(error) => tracing::warn!("the API server {address} is not used: {error}"),
            }
        }
        self.servers.set_endpoints(servers);
    }

    fn server_at(&self, address: SocketAddr) -> Result<Arc<Server>, BoxError> {
        let mut config = self.config.clone();
        config.tls_server_name = Some(TLS_NAME.to_owned());
        config.url = format!("https://{address}").parse()?;
        let dial = dialer::new(&config, self.proxy.clone())?;
        Ok(Server::new(config.url, dial))
    }
}
