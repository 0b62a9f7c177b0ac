//! Implements `metrics_port`, which serves `/metrics` on the node's underlay addresses for a
//! Prometheus on another host.
//!
//! Any host or pod that can reach the node can connect. The daemon's tasks share one thread, so we
//! bound the work that these clients can cause, whatever they send: each connection gets one
//! request, connections are rate-limited, and the metrics are computed at most once per second.

use std::convert::Infallible;
use std::future::pending;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_util::http_connections::{self, Listener};
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderValue, header};
use axum::middleware::map_response;
use axum::response::Response;
use axum::routing::get;
use futures_util::future::join_all;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::core::State as DaemonState;
use crate::core::ports::Binding;
use crate::overlay::OverlayReport;

/// Clients get metrics that are at most this old.
const MAX_AGE: Duration = Duration::from_secs(1);
/// The minimum time between two connections to an address.
const CONNECTION_INTERVAL: Duration = Duration::from_millis(5);

/// Serves the metrics on the current underlay addresses, and binds again when these change. Does
/// not return.
pub(super) async fn serve(port: Option<u16>, state: &DaemonState) -> Infallible {
    let Some(port) = port else {
        match pending::<Infallible>().await {}
    };
    let routes = routes(state.clone());
    let mut report = state.watch::<OverlayReport>();
    loop {
        let addresses = underlay_addresses(&report.borrow());
        let has_changed = |report: &OverlayReport| underlay_addresses(report) != addresses;
        tokio::select! {
            never = serve_addresses(&addresses, port, state, &routes) => match never {},
            Ok(_) = report.wait_for(has_changed) => {}
        }
    }
}

fn underlay_addresses(report: &OverlayReport) -> Vec<IpAddr> {
    let underlay = report.underlay.as_ref();
    underlay.map_or_else(Vec::new, |underlay| underlay.endpoints.clone())
}

/// Serves `routes` on the port `number` of each address, as soon as all of them can be bound.
async fn serve_addresses(
    addresses: &[IpAddr],
    number: u16,
    state: &DaemonState,
    routes: &Router,
) -> Infallible {
    let port = Binding::new(
        node_api::ports::METRICS,
        number,
        "Prometheus gets no metrics of this node",
    );
    let bind = || async {
        let mut listeners = Vec::new();
        for address in addresses {
            listeners.push(TcpListener::bind(SocketAddr::new(*address, number)).await?);
        }
        Ok(listeners)
    };
    let listeners = state.ports().bind(port, bind).await;
    let servers = listeners
        .into_iter()
        .map(|listener| http_connections::serve(SlowListener(listener), routes.clone()));
    join_all(servers).await;
    // The servers never end, so this is reached only without an address.
    pending().await
}

/// A listener that accepts at most one connection per [`CONNECTION_INTERVAL`].
struct SlowListener(TcpListener);

impl Listener for SlowListener {
    type Stream = TcpStream;
    async fn accept_stream(&self) -> std::io::Result<TcpStream> {
        let stream = self.0.accept_stream().await;
        sleep(CONNECTION_INTERVAL).await;
        stream
    }
}

/// The metrics as text, and when they were computed.
type CachedMetrics = Arc<Mutex<Option<(Instant, String)>>>;

fn routes(state: DaemonState) -> Router {
    Router::new()
        .route("/metrics", get(metrics))
        .with_state((state, CachedMetrics::default()))
        .layer(map_response(close_connection))
}

/// The metrics as text, computed at most once per [`MAX_AGE`].
async fn metrics(State((state, cache)): State<(DaemonState, CachedMetrics)>) -> String {
    let mut cache = cache.lock().await;
    match &*cache {
        Some((at, text)) if at.elapsed() < MAX_AGE => text.clone(),
        _ => {
            let text = state.metrics(&state.status());
            *cache = Some((Instant::now(), text.clone()));
            text
        }
    }
}

async fn close_connection(mut response: Response) -> Response {
    let close = HeaderValue::from_static("close");
    response.headers_mut().insert(header::CONNECTION, close);
    response
}
