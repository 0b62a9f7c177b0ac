//! The HTTP ports that kube-proxy has, which load balancers and tests ask: one for the node, and each `healthCheckNodePort`.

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

use super::outputs::{BlockedPorts, HealthAnswers, Progress};
use crate::core::{State, publish};

const NODE_PORT: u16 = node_api::ports::PROXY_HEALTH.fixed_number();
/// kube-proxy's port for metrics, on the loopback interface.
const MODE_PORT: u16 = node_api::ports::PROXY_MODE.fixed_number();
/// For all ports together, because any host can connect to them.
const MAX_CONNECTIONS: usize = 512;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Opens the ports when the table is in force, and retries those that another process holds.
pub(super) async fn run(state: State) -> Infallible {
    let mut answers = state.watch::<HealthAnswers>();
    // The state has the sender.
    drop(
        state
            .watch::<Progress>()
            .wait_for(|progress| progress.is_written)
            .await,
    );
    let connections = Connections::new(MAX_CONNECTIONS);
    // Dropping a set ends its task.
    let mut servers: BTreeMap<u16, JoinSet<Infallible>> = BTreeMap::new();
    loop {
        let wanted: BTreeSet<u16> = answers
            .borrow_and_update()
            .checks
            .keys()
            .copied()
            .chain([NODE_PORT, MODE_PORT])
            .collect();
        servers.retain(|port, _| wanted.contains(port));
        let mut blocked = BTreeMap::new();
        for port in wanted {
            if servers.contains_key(&port) {
                continue;
            }
            match listen(port).await {
                Ok(listener) => {
                    servers.entry(port).or_default().spawn(
                        connections
                            .clone()
                            .serve(listener, routes(port, state.clone())),
                    );
                }
                Err(error) => {
                    blocked.insert(
                        port,
                        Errno::from_raw(error.raw_os_error().unwrap_or_default()),
                    );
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

fn routes(port: u16, state: State) -> Router {
    let other = state.clone();
    match port {
        MODE_PORT => Router::new().route("/proxyMode", get(async || "nftables")),
        NODE_PORT => Router::new()
            .route(
                "/livez",
                get(async move || node_health(&state, Question::IsAlive)),
            )
            .route(
                "/healthz",
                get(async move || node_health(&other, Question::IsEligible)),
            ),
        _ => Router::new().fallback(async move || service_health(&state, port)),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Question {
    IsAlive,
    /// Also whether the node should get new connections.
    IsEligible,
}

fn node_health(state: &State, question: Question) -> Response {
    let answers = state.watch::<HealthAnswers>();
    let answers = answers.borrow();
    let is_healthy =
        is_in_force(state) && !(question == Question::IsEligible && answers.is_node_leaving);
    let mut body = json!({"lastUpdated": answers.last_update, "currentTime": Timestamp::now(), "healthy": is_healthy});
    if question == Question::IsEligible {
        body["nodeEligible"] = json!(!answers.is_node_leaving);
    }
    (status(is_healthy), Json(body)).into_response()
}

fn service_health(state: &State, port: u16) -> Response {
    let Some(check) = state
        .watch::<HealthAnswers>()
        .borrow()
        .checks
        .get(&port)
        .cloned()
    else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let (namespace, name) = check.service.split_once('/').unwrap_or_default();
    let is_in_force = is_in_force(state);
    let body = json!({"service": {"namespace": namespace, "name": name}, "localEndpoints": check.local_pods, "serviceProxyHealthy": is_in_force});
    let weight = [(
        "X-Load-Balancing-Endpoint-Weight",
        check.local_pods.to_string(),
    )];
    (
        status(is_in_force && check.local_pods > 0),
        weight,
        Json(body),
    )
        .into_response()
}

fn is_in_force(state: &State) -> bool {
    state.watch::<Progress>().borrow().write_problem.is_none()
}

fn status(is_healthy: bool) -> StatusCode {
    if is_healthy {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    }
}
