//! The HTTP server of the status API, on a Unix socket and optionally on a TCP port: `/` (the web page), `/status`, `/events`,
//! `/healthz`, `/readyz`, `/metrics`, and on the socket only `/pods`, `POST /forget/NODE`, `POST /rotate-key`, `POST /pods` and `/policy`. `metrics_port`
//! serves `/metrics` to other hosts.

mod connections;
mod metrics_port;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::Permissions;
use std::future::pending;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use axum::extract::{self, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::{get, post};
use axum::{Json, Router};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::mpsc::error::TrySendError;

use self::connections::for_this_host;
use crate::api::events::Event;
use crate::api::metrics;
use crate::api::page;
use crate::api::state::DaemonState;
use crate::api::status::Status;
use crate::config::{Config, SOCKET};
use crate::membership::Command;
use crate::model::Problem;
use crate::node::leases::leases;
use crate::node::ports::{Alternatives, Port};
use crate::policy::{Description, NewPod};
use crate::system::port_holder::Protocol;

/// Serves the API. Does not return unless there is an error.
///
/// Only root can connect to the Unix socket. Every process that can reach the TCP port can read. If the port is on a loopback
/// address, requests with a foreign `Host` are rejected, so that web pages cannot use a browser on this host to read.
///
/// # Errors
/// If the socket is not available. An unavailable port is a warning.
pub async fn serve(config: &Config, state: DaemonState) -> Result<(), Problem> {
    let socket = bind_socket(&config.run_dir.join(SOCKET))?;
    tokio::select! {
        never = connections::serve(socket, root_routes(state.clone())) => match never {},
        never = serve_status_port(config.http, &state) => match never {},
        never = metrics_port::serve(config.metrics_port, &state) => match never {},
    }
}

async fn serve_status_port(address: Option<SocketAddr>, state: &DaemonState) -> Infallible {
    let Some(address) = address else {
        return pending().await;
    };
    let port = Port {
        key: "http",
        protocol: Protocol::Tcp,
        number: address.port(),
        effect: "there is no status page",
        alternatives: Alternatives::Any,
    };
    let listener = state
        .unavailable_ports
        .bind(port, || TcpListener::bind(address));
    let listener = listener.await;
    // The page asks for the pods, but only root can see them.
    let routes = read_only_routes().route("/pods", get(|| async { Json(()) }));
    let mut routes = routes.with_state(state.clone());
    if address.ip().is_loopback() {
        routes = for_this_host(routes);
    }
    connections::serve(listener, routes).await
}

fn read_only_routes() -> Router<DaemonState> {
    Router::new()
        .route("/", get(page::page))
        .route("/status", get(status))
        .route("/events", get(events))
        .route("/healthz", get(|| async { "ok" }))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
}

fn root_routes(state: DaemonState) -> Router {
    let routes = read_only_routes()
        .route("/forget/{node}", post(forget))
        .route("/rotate-key", post(rotate_key))
        .route("/pods", get(pods).post(new_pod))
        .route("/policy", get(policy));
    for_this_host(routes.with_state(state))
}

/// Serves one connection with the routes of the Unix socket.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) async fn serve_connection(stream: tokio::net::UnixStream, state: DaemonState) {
    connections::serve_connection(stream, root_routes(state)).await;
}

/// The socket gets its final name after its permissions are set. This replaces the socket of an earlier daemon, which no
/// longer runs, because this daemon holds the lock.
fn bind_socket(path: &Path) -> Result<UnixListener, Problem> {
    let failed = |error: std::io::Error| {
        Problem::new(
            path.display(),
            format!("cannot listen on the socket: {error}"),
        )
    };
    let temporary = path.with_extension("new");
    // It exists only after a crash. Otherwise `bind` reports the error.
    let _ = std::fs::remove_file(&temporary);
    let socket = UnixListener::bind(&temporary).map_err(failed)?;
    std::fs::set_permissions(&temporary, Permissions::from_mode(0o600)).map_err(failed)?;
    std::fs::rename(&temporary, path).map_err(failed)?;
    Ok(socket)
}

async fn status(State(state): State<DaemonState>) -> Json<Status> {
    Json(state.status())
}

async fn events(State(state): State<DaemonState>) -> Json<Vec<Event>> {
    Json(state.events.recent())
}

async fn ready(State(state): State<DaemonState>) -> impl IntoResponse {
    let status = state.status();
    match status.ready {
        true => (StatusCode::OK, "ready".to_owned()),
        false => (StatusCode::SERVICE_UNAVAILABLE, status.problems.join("\n")),
    }
}

async fn metrics(State(state): State<DaemonState>) -> String {
    metrics_text(&state)
}

fn metrics_text(state: &DaemonState) -> String {
    metrics::text(&metrics::Sources {
        status: &state.status(),
        report: &state.report.borrow(),
        probes: &state.probes.borrow(),
        plugin_calls: &state.plugin_calls,
        events: &state.events,
        drops: &state.drops.current(),
        gossip: &state.gossip_counters.borrow(),
        etcd_requests: &state.etcd_requests,
        leases: &leases(&state.network).unwrap_or_default(),
    })
}

/// The addresses of the pods on this node, by the id of the container.
async fn pods(State(state): State<DaemonState>) -> Json<BTreeMap<String, Vec<IpAddr>>> {
    let mut pods: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for lease in leases(&state.network).unwrap_or_default() {
        if let Some(owner) = lease.owner {
            let addresses = pods.entry(owner.0.container_id).or_default();
            addresses.push(lease.address);
        }
    }
    Json(pods)
}

/// Responds when the policies for the pod are in force.
async fn new_pod(
    State(state): State<DaemonState>,
    Json(pod): Json<NewPod>,
) -> Result<StatusCode, (StatusCode, String)> {
    let admitted = state.enforcer.admit(pod).await;
    admitted
        .map(|()| StatusCode::NO_CONTENT)
        .map_err(|problem| (StatusCode::SERVICE_UNAVAILABLE, problem.to_string()))
}

/// Starts to replace the WireGuard key. Rejects requests of browsers, as [`forget`].
async fn rotate_key(State(state): State<DaemonState>, headers: HeaderMap) -> StatusCode {
    if headers.contains_key(header::ORIGIN) {
        return StatusCode::FORBIDDEN;
    }
    match state.rotations.try_send(()) {
        Ok(()) | Err(TrySendError::Full(())) => StatusCode::ACCEPTED,
        Err(TrySendError::Closed(())) => StatusCode::NOT_IMPLEMENTED,
    }
}

async fn policy(State(state): State<DaemonState>) -> Result<Json<Description>, StatusCode> {
    let description = state.enforcer.describe().await;
    description.map(Json).ok_or(StatusCode::NOT_FOUND)
}

/// Rejects requests of browsers, which send `Origin` with a POST: a web page must not use a socket that the operator forwards
/// to a local port.
async fn forget(
    State(state): State<DaemonState>,
    headers: HeaderMap,
    extract::Path(node): extract::Path<String>,
) -> StatusCode {
    if headers.contains_key(header::ORIGIN) {
        return StatusCode::FORBIDDEN;
    }
    match state.commands.send(Command::Forget(node)).await {
        Ok(()) => StatusCode::ACCEPTED,
        Err(_) => StatusCode::NOT_IMPLEMENTED,
    }
}
