//! Chooses among several API servers.
//!
//! A connection goes to the server whose last failure is the oldest. If that takes too long, the
//! next servers are tried in parallel, as in RFC 8305. A server that fails afterwards stops being
//! the [`ActiveServer`].
//!
//! A *direct* server is any except the ClusterIP of the Service `default/kubernetes`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::Uri;
use itertools::Itertools;
use k8s_access::link::{Dial, Link};
use k8s_access::proxy::{host, port};
use node_api::error_chain;
use parking_lot::Mutex;
use tokio::time::sleep;
use tower::BoxError;

use super::active_server::{ActiveServer, ServerHealth};

/// How long to wait for one server before also trying the next.
const HEAD_START: Duration = Duration::from_secs(1);
/// All attempts start within this time, so that they finish before the connection timeout.
const MAX_SPREAD: Duration = Duration::from_secs(4);

const BOOTSTRAP_HINT: &str = "this ClusterIP works only with kube-proxy, so set \"api_servers\" (Helm: apiServers) to the URLs of the API servers";

/// The server or servers to connect to.
pub(super) enum Target {
    One(Dial),
    Several(Arc<Servers>),
}

impl Target {
    /// Opens a link. With several servers, also returns the chosen one.
    pub async fn connect(&self) -> Result<(Link, Option<ActiveServer>), BoxError> {
        match self {
            Self::One(dial) => Ok((dial().await?, None)),
            Self::Several(servers) => servers.connect().await,
        }
    }
}

/// One address of the API.
pub(super) struct Server {
    url: Uri,
    dial: Dial,
    health: ServerHealth,
}

impl Server {
    pub fn new(url: Uri, dial: Dial) -> Arc<Self> {
        let health = ServerHealth::default();
        Arc::new(Self { url, dial, health })
    }

    fn address(&self) -> (&str, u16) {
        (host(&self.url), port(&self.url))
    }
}

/// All known servers.
#[derive(Default)]
pub(super) struct Servers {
    /// The servers of `api_servers` or `kubeconfig`.
    configured: Vec<Arc<Server>>,
    /// The endpoints of the Service `default/kubernetes`.
    endpoints: Mutex<Vec<Arc<Server>>>,
    /// That Service's ClusterIP. It is the last resort, because the daemon itself may be
    /// responsible for translating it.
    cluster_ip: Option<Arc<Server>>,
    /// Whether the last connection leads to the ClusterIP.
    is_on_cluster_ip: AtomicBool,
}

impl Servers {
    pub fn new(configured: Vec<Arc<Server>>, cluster_ip: Option<Arc<Server>>) -> Arc<Self> {
        Arc::new(Self {
            configured,
            cluster_ip,
            ..Self::default()
        })
    }

    /// Replaces the endpoints. Endpoints that remain keep the time of their last failure.
    pub fn set_endpoints(&self, new: impl IntoIterator<Item = Arc<Server>>) {
        let mut endpoints = self.endpoints.lock();
        let keep = |new: Arc<Server>| {
            endpoints
                .iter()
                .find(|old| old.url == new.url)
                .cloned()
                .unwrap_or(new)
        };
        *endpoints = new.into_iter().map(keep).collect();
    }

    /// Closes the connections to the ClusterIP if an endpoint is reachable.
    pub async fn leave_cluster_ip(&self) {
        let Some(cluster_ip) = &self.cluster_ip else {
            return;
        };
        if !self.is_on_cluster_ip.load(Ordering::Relaxed) {
            return;
        }
        // The link only tests the endpoints. The next request opens its own.
        if let Err(error) = race(&self.direct()).await {
            tracing::debug!(%error, "no endpoint of the API server is reachable: staying on its ClusterIP");
            return;
        }
        tracing::info!("connecting to the API server directly instead of through its ClusterIP");
        self.is_on_cluster_ip.store(false, Ordering::Relaxed);
        cluster_ip.health.deactivate();
    }

    /// Opens a link to the first server that answers, and makes it the active server. The ClusterIP
    /// is tried last.
    async fn connect(&self) -> Result<(Link, Option<ActiveServer>), BoxError> {
        let mut candidates = self.direct();
        let direct_count = candidates.len();
        candidates.extend(self.cluster_ip.clone());
        let (index, mut link) = race(&candidates).await.map_err(|errors| {
            if direct_count == 0 {
                format!("{errors}; {BOOTSTRAP_HINT}").into()
            } else {
                errors
            }
        })?;
        let winner = &candidates[index];
        if index > 0 {
            tracing::info!(
                "using the API server {}, because {} does not answer",
                winner.url,
                candidates[0].url
            );
        }
        // The servers that were dialled earlier count as failed, so that the next connection tries
        // the winner before them.
        for loser in &candidates[..index] {
            loser.health.note_failure();
        }
        let is_direct = index < direct_count;
        self.is_on_cluster_ip.store(!is_direct, Ordering::Relaxed);
        // Only another direct server counts as a successor.
        let other_direct_count = if is_direct {
            direct_count - 1
        } else {
            direct_count
        };
        let has_successor = other_direct_count > 0;
        let server = ActiveServer::new(winner.url.clone(), &winner.health, has_successor);
        link.stream = server.limit(link.stream);
        Ok((link, Some(server)))
    }

    /// The servers that need no ClusterIP translation, deduplicated by address. Servers that have
    /// never failed come first, then the others by oldest failure.
    fn direct(&self) -> Vec<Arc<Server>> {
        let endpoints = self.endpoints.lock();
        self.configured
            .iter()
            .chain(endpoints.iter())
            .unique_by(|&server| server.address())
            .sorted_by_key(|server| server.health.last_failure())
            .cloned()
            .collect()
    }
}

/// Dials the servers in order, starting the next when an attempt fails or its head start runs out.
/// Returns the first link that opens, with the index of its server, or else all errors.
async fn race(servers: &[Arc<Server>]) -> Result<(usize, Link), BoxError> {
    let head_start = HEAD_START.min(MAX_SPREAD.div_f64(servers.len().max(1) as f64));
    let mut attempts = FuturesUnordered::new();
    let mut errors = Vec::new();
    // The loop continues beyond the last server, until all attempts have ended.
    for index in 0.. {
        if let Some(server) = servers.get(index) {
            let link = (server.dial)();
            attempts.push(async move { (index, link.await) });
        }
        tokio::select! {
            biased;
            ended = attempts.next() => match ended {
                Some((index, Ok(link))) => return Ok((index, link)),
                Some((index, Err(error))) => errors.push(format!("{}: {}", servers[index].url, error_chain(&*error))),
                None => break,
            },
            () = sleep(head_start), if index + 1 < servers.len() => {}
        }
    }
    // Sort the errors to keep the message stable: it is logged again whenever it changes.
    Err(errors.iter().sorted().join("; ").into())
}
