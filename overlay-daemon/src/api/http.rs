//! The status API's HTTP server, which listens on a Unix socket and optionally on a TCP port.
//!
//! Both serve `/` (the web page), `/status`, `/events`, `/healthz`, `/readyz` and `/metrics`. The
//! features' routes are only available on the socket. `metrics_port` serves `/metrics` to other
//! hosts.

mod host_header;
mod metrics_port;

use std::convert::Infallible;
use std::fs::Permissions;
use std::future::pending;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use async_util::http_connections;
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use itertools::Itertools;
use node_api::Problem;
use node_api::config::{Config, PAGE_SOCKET, SOCKET};
use node_api::status::Status;
use tokio::net::{TcpListener, UnixListener};

use self::host_header::for_this_host;
use crate::api::page;
use crate::core::State as DaemonState;
use crate::core::events::Event;
use crate::core::ports::Binding;

/// Serves the API. Does not return unless there is an error.
///
/// Only root can connect to the Unix sockets. Any process that can reach the TCP port gets read
/// access. If the port is on a loopback address, requests with a foreign `Host` header are
/// rejected, so that web pages can't read the API through a browser on this host.
///
/// # Errors
/// If a Unix socket can't be bound. An unavailable TCP port only causes a warning.
pub async fn serve(config: Config, state: DaemonState) -> Result<(), Problem> {
    let socket = bind_socket(&config.run_dir.join(SOCKET))?;
    let page = bind_socket(&config.run_dir.join(PAGE_SOCKET))?;
    let page_routes = root_routes(&config, state.clone()).layer(from_fn(reject_changes));
    tokio::select! {
        never = http_connections::serve(page, page_routes) => match never {},
        never = http_connections::serve(socket, root_routes(&config, state.clone())) => match never {},
        never = serve_status_port(&config, &state) => match never {},
        never = metrics_port::serve(config.metrics_port, &state) => match never {},
    }
}

/// Serves the read-only routes on the TCP address in the `http` setting, if it is set.
async fn serve_status_port(config: &Config, state: &DaemonState) -> Infallible {
    let Some(address) = config.http else {
        match pending::<Infallible>().await {}
    };
    let port = Binding::new(
        node_api::ports::HTTP,
        address.port(),
        "there is no status page",
    );
    let listener = state
        .ports()
        .bind(port, || TcpListener::bind(address))
        .await;
    // The page asks for the pods, but only root may see them, so the response on this port is
    // `null`.
    let mut routes = read_only_routes(config)
        .route("/pods", get(|| async { Json(()) }))
        .with_state(state.clone());
    if address.ip().is_loopback() {
        routes = for_this_host(routes);
    }
    http_connections::serve(listener, routes).await
}

fn read_only_routes(config: &Config) -> Router<DaemonState> {
    Router::new()
        .route("/", page::route(config))
        .route("/status", get(status))
        .route("/events", get(events))
        .route("/healthz", get(|| async { "ok" }))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
}

/// The routes served on the Unix sockets: the read-only routes plus the features' routes.
fn root_routes(config: &Config, state: DaemonState) -> Router {
    let routes = read_only_routes(config).merge(state.routes());
    for_this_host(routes.with_state(state).layer(from_fn(reject_browsers)))
}

/// Rejects all methods that can change state. This protects the page socket: when it is forwarded
/// over SSH, every user on the workstation can reach the forwarded port.
async fn reject_changes(request: Request, next: Next) -> Response {
    if !request.method().is_safe() {
        return StatusCode::METHOD_NOT_ALLOWED.into_response();
    }
    next.run(request).await
}

/// Rejects POST requests with an `Origin` header, which browsers send. Otherwise a web page could
/// use a socket that the operator has forwarded to a local port.
async fn reject_browsers(request: Request, next: Next) -> Response {
    if request.method() == Method::POST && request.headers().contains_key(header::ORIGIN) {
        return StatusCode::FORBIDDEN.into_response();
    }
    next.run(request).await
}

/// Serves one connection with the routes of the Unix socket.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) async fn serve_connection(stream: tokio::net::UnixStream, state: DaemonState) {
    http_connections::serve_connection(stream, root_routes(&Config::default(), state)).await;
}

/// Listens on a Unix socket that only its owner can use. The socket is renamed into place after its
/// permissions are set. That replaces any previous daemon's socket, which is safe because we hold
/// the lock, so that daemon has exited.
fn bind_socket(path: &Path) -> Result<UnixListener, Problem> {
    let failed = |error: std::io::Error| {
        Problem::new(
            path.display(),
            format!("cannot listen on the socket: {error}"),
        )
    };
    let temporary = path.with_extension("new");
    // The temporary file exists only after a crash. If it cannot be removed, `bind` reports the
    // error.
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
    Json(state.events().recent())
}

async fn ready(State(state): State<DaemonState>) -> impl IntoResponse {
    let conditions = state.conditions();
    if conditions.is_ready() {
        (StatusCode::OK, "ready".to_owned())
    } else {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            conditions.problems().join("\n"),
        )
    }
}

async fn metrics(State(state): State<DaemonState>) -> String {
    state.metrics(&state.status())
}
