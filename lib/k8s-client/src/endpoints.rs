//! Follows the endpoints of the Service `default/kubernetes`, so that the daemon needs no translation of its ClusterIP.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use k8s_access::dialer;
use k8s_access::proxy::Proxy;
use serde::Deserialize;
use tokio::time::{Instant, sleep_until};

use super::servers::{Server, Servers};
use super::{Event, Kind, Resource, Scope, Subscription};

/// The certificate of each API server has this name, but not necessarily its address.
const TLS_NAME: &str = "kubernetes.default.svc";
const MAX_ENDPOINTS: usize = 16;
/// The time from new endpoints until the ClusterIP is left. A watch that breaks in its first second would count as a failure.
const MOVE_DELAY: Duration = Duration::from_secs(3);
const MOVE_INTERVAL: Duration = Duration::from_secs(30);

/// The slice that the API servers maintain themselves.
#[derive(Debug, Deserialize)]
pub(super) struct Slice {
    endpoints: Option<Vec<Endpoint>>,
    ports: Option<Vec<Port>>,
}

#[derive(Debug, Deserialize)]
struct Endpoint {
    addresses: Vec<IpAddr>,
}

#[derive(Debug, Deserialize)]
struct Port {
    name: Option<String>,
    port: Option<u16>,
}

impl Resource for Slice {
    /// A watch of its own, which does not wait for the list of all slices.
    const KIND: Kind = Kind::new("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices");
}

impl Slice {
    fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        let mut ports = self.ports.iter().flatten();
        let port = ports
            .find(|port| port.name.as_deref() == Some("https"))
            .and_then(|port| port.port);
        let endpoints = self.endpoints.iter().flatten();
        endpoints
            .filter_map(move |endpoint| Some(SocketAddr::new(*endpoint.addresses.first()?, port?)))
    }
}

/// Adds endpoints to the servers. They have the credentials and the proxy of the first configured server.
#[allow(missing_debug_implementations, reason = "it contains credentials")]
pub struct Endpoints {
    pub(crate) servers: Arc<Servers>,
    pub(crate) config: k8s_access::Config,
    pub(crate) proxy: Option<Proxy>,
}

impl Endpoints {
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
                event = slices.next() => if let Event::Set { object, .. } = event {
                    // Former endpoints stay: of servers that stop one after the other, any can be the first to return.
                    let mut seen = BTreeSet::new();
                    let new = object.addresses().chain(known.iter().copied()).filter(|address| seen.insert(*address)).take(MAX_ENDPOINTS).collect();
                    if new != known {
                        known = new;
                        self.apply(&known);
                        store(known.clone());
                    }
                    move_at = move_at.min(Instant::now() + MOVE_DELAY);
                },
                () = sleep_until(move_at) => {
                    // A server may accept the connection and never complete the handshake.
                    let _ = tokio::time::timeout(MOVE_INTERVAL, self.servers.leave_cluster_ip()).await;
                    move_at = Instant::now() + MOVE_INTERVAL;
                }
            }
        }
    }

    fn apply(&self, addresses: &[SocketAddr]) {
        let mut config = self.config.clone();
        config.tls_server_name = Some(TLS_NAME.to_owned());
        self.servers
            .set_endpoints(addresses.iter().filter_map(|address| {
                config.url = format!("https://{address}").parse().ok()?;
                let dial = dialer::new(&config, self.proxy.clone())
                    .inspect_err(|error| {
                        tracing::warn!("the API server {address} is not used: {error}")
                    })
                    .ok()?;
                Some(Server::new(config.url.clone(), dial))
            }));
    }
}
