//! `heddle controller`: assigns the `[load_balancer]` addresses to Services. It's a separate
//! process because permission to write Service status allows redirecting any address, and so must
//! not be granted to every node.
//!
//! # Terms
//! - A *plan* is one run of the allocator over all Services. It yields a *decision* for each
//!   Service that needs different addresses or an Event about a problem. A *write* is the set of
//!   API requests that carry out one decision.
//! - A Service's *assigned* addresses are those in its status. The *recorded* ones are in Heddle's
//!   annotation, which marks them as ours. The *promised* ones are in writes that were sent and may
//!   still take effect.
//! - A *holder* is a Service that has an address. Services can share an address if their
//!   `allow-shared-ip` annotations have the same value, the *sharing key*, and their ports and
//!   traffic policies are compatible.
//! - A *blocked* address can't be given to a new holder. *Reserved* addresses belong to Nodes and
//!   their pods.
//!
//! # Layout
//! - `lease`: leader election
//! - `leader`, `writes`: the leader's loop, and its requests
//! - `allocator`, `problem`, `service`: the decisions, without I/O

mod allocator;
mod leader;
mod lease;
mod problem;
mod service;
mod writes;

use std::convert::Infallible;
use std::net::SocketAddr;

use async_util::http_connections;
use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use k8s_client::Client;
use node_api::config::{Config, LoadBalancer};
use node_api::{Fatal, Problem};
use rand::TryRng;
use rand::rngs::SysRng;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use self::lease::Election;

/// Runs until SIGTERM or SIGINT. Keeps its Lease in `namespace`, and serves health checks on
/// `http`.
///
/// # Errors
/// If there are no pools or no credentials, or if `http` is in use.
pub async fn run(config: &Config, namespace: &str, http: Option<SocketAddr>) -> Result<(), Fatal> {
    let pools = config.load_balancer.as_ref().ok_or_else(|| {
        let problem = Problem::new(
            "\"load_balancer\"",
            "the table is missing, so there are no addresses to assign",
        );
        Fatal::Configuration(
            problem.with_remedy("add a table [[load_balancer.pools]] with \"name\" and \"addresses\" (Helm: loadBalancer.pools)"),
        )
    })?;
    let listen = |kind| signal(kind).map_err(|error| Problem::new("signals", error));
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    let client = Client::load_stateless(config).map_err(Fatal::Configuration)?;
    let (problem, readiness) =
        watch::channel(Some(Problem::new("API server", "it has not answered yet")));
    if let Some(address) = http {
        serve_health(address, readiness).await?;
    }
    // Two replicas on one node must have different identities.
    let nonce = SysRng
        .try_next_u32()
        .map_err(|error| Problem::new("random numbers", error))?;
    let identity = format!("{}_{nonce:08x}", config.node_name);
    let mut election = Election::new(&client, namespace, identity, problem);
    tokio::select! {
        never = compete(&mut election, &client, pools) => match never {},
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    election.resign().await;
    Ok(())
}

/// Competes in the election forever, and runs the leader's loop during each term.
async fn compete(election: &mut Election<'_>, client: &Client, pools: &LoadBalancer) -> Infallible {
    loop {
        let deadline = election.win().await;
        tokio::select! {
            // A process that was suspended must notice the end of its term before it writes.
            biased;
            () = election.hold(deadline) => {}
            never = leader::run(client, pools) => match never {},
        }
    }
}

/// `/healthz` succeeds while the process responds, and `/readyz` while it can read the Lease.
async fn serve_health(
    address: SocketAddr,
    problem: watch::Receiver<Option<Problem>>,
) -> Result<(), Problem> {
    let listener = TcpListener::bind(address).await.map_err(|error| {
        Problem::new("--http", format!("cannot listen at {address}: {error}"))
            .with_remedy("choose another port")
    })?;
    let readiness = async move || match &*problem.borrow() {
        Some(problem) => (StatusCode::SERVICE_UNAVAILABLE, format!("{problem}\n")),
        None => (StatusCode::OK, "ok\n".to_owned()),
    };
    let routes = Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(readiness));
    tokio::spawn(http_connections::serve(listener, routes));
    Ok(())
}
