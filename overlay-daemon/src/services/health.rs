//! Serves kube-proxy's HTTP health check ports, which load balancers and tests query: one for the
//! node, plus each `healthCheckNodePort`.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use async_util::http_connections::Connections;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use jiff::Timestamp;
use nix::errno::Errno;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::outputs::{BlockedPorts, HealthAnswers, TableProgress, wait_until_written};
use crate::core::{State, publish};

/// The node's health check port.
const NODE_PORT: u16 = node_api::ports::PROXY_HEALTH.fixed_number();
/// kube-proxy's port for metrics, on the loopback interface.
const MODE_PORT: u16 = node_api::ports::PROXY_MODE.fixed_number();
/// The limit for all ports together, because any host can connect to them.
const MAX_CONNECTIONS: usize = 512;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Opens the ports once the table is written, and keeps retrying any that another process holds.
pub(super) async fn run(state: State) -> Infallible {
    let mut answers = state.watch::<HealthAnswers>();
    wait_until_written(&state).await;
    let connections = Connections::new(MAX_CONNECTIONS);
    // The task for each open port. Dropping a `JoinSet` aborts its task and closes the port.
    let mut servers: BTreeMap<u16, JoinSet<Infallible>> = BTreeMap::new();
    loop {
        let mut wanted: BTreeSet<u16> =
            answers.borrow_and_update().checks.keys().copied().collect();
        wanted.extend([NODE_PORT, MODE_PORT]);
        servers.retain(|port, _| wanted.contains(port));
        let mut blocked = BTreeMap::new();
        for port in wanted {
            if servers.contains_key(&port) {
                continue;
            }
            match listen(port).await {
                Ok(listener) => {
                    let routes = routes(port, state.clone());
                    let server = connections.clone().serve(listener, routes);
                    servers.entry(port).or_default().spawn(server);
                }
                Err(error) => {
                    let errno = error
                        .raw_os_error()
                        .map_or(Errno::UnknownErrno, Errno::from_raw);
                    blocked.insert(port, errno);
                }
            }
        }
        let is_blocked = !blocked.is_empty();
        publish(&state.output(), BlockedPorts(blocked));
        tokio::select! {
            Ok(()) = answers.changed() => {}
            () = sleep(RETRY_DELAY), if is_blocked => {}
        }
    }
}

/// Listens on all of the host's addresses, except that `MODE_PORT` listens only on loopback.
async fn listen(port: u16) -> std::io::Result<TcpListener> {
    if port == MODE_PORT {
        return TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    }
    // The IPv6 socket also accepts IPv4. The second address is for a host without IPv6.
    let addresses = [
        SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)),
        (Ipv4Addr::UNSPECIFIED, port).into(),
    ];
    TcpListener::bind(&addresses[..]).await
}

/// The routes for a port. Any port other than the two fixed ones is a Service's
/// `healthCheckNodePort`.
fn routes(port: u16, state: State) -> Router {
    match port {
        MODE_PORT => Router::new().route("/proxyMode", get(async || "nftables")),
        NODE_PORT => {
            let answer = |question: Question| {
                let state = state.clone();
                get(async move || node_health(&state, question))
            };
            Router::new()
                .route("/livez", answer(Question::IsAlive))
                .route("/healthz", answer(Question::IsEligible))
        }
        _ => Router::new().fallback(async move || service_health(&state, port)),
    }
}

/// What a request to the node's port asks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Question {
    /// Whether the table is applied.
    IsAlive,
    /// Whether the table is applied and the node should get new connections.
    IsEligible,
}

/// Reports the node's health in kube-proxy's format.
fn node_health(state: &State, question: Question) -> Response {
    let answers = state.watch::<HealthAnswers>();
    let answers = answers.borrow();
    let is_eligible = !answers.is_node_leaving;
    let is_healthy = match question {
        Question::IsAlive => is_table_applied(state),
        Question::IsEligible => is_table_applied(state) && is_eligible,
    };
    let mut body = json!({
        "lastUpdated": answers.last_update,
        "currentTime": Timestamp::now(),
        "healthy": is_healthy,
    });
    if question == Question::IsEligible {
        body["nodeEligible"] = json!(is_eligible);
    }
    (status(is_healthy), Json(body)).into_response()
}

/// Reports, in kube-proxy's format, whether this node has ready pods for the Service that owns
/// `port`.
fn service_health(state: &State, port: u16) -> Response {
    let answers = state.watch::<HealthAnswers>();
    let check = answers.borrow().checks.get(&port).cloned();
    let Some(check) = check else {
        return StatusCode::NOT_FOUND.into_response();
    };
    // A Service's key always contains a slash.
    let (namespace, name) = check.service.split_once('/').unwrap_or_default();
    let is_applied = is_table_applied(state);
    let body = json!({
        "service": {"namespace": namespace, "name": name},
        "localEndpoints": check.local_pods,
        "serviceProxyHealthy": is_applied,
    });
    let headers = [(
        "X-Load-Balancing-Endpoint-Weight",
        check.local_pods.to_string(),
    )];
    let is_healthy = is_applied && check.local_pods > 0;
    (status(is_healthy), headers, Json(body)).into_response()
}

/// Whether the last table write succeeded. The ports don't open until the table has been written
/// once.
fn is_table_applied(state: &State) -> bool {
    state
        .watch::<TableProgress>()
        .borrow()
        .write_problem
        .is_none()
}

fn status(is_healthy: bool) -> StatusCode {
    if is_healthy {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    }
}
