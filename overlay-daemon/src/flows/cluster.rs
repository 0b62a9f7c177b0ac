//! The flows of all nodes.
//!
//! ```text
//! asking node                          other node, on TCP `probe_port`
//!    │◀─── TLS 1.3, both node keys ──────▶│
//!    │◀─── its clock ─────────────────────│
//!    │──── period ───────────────────────▶│
//!    │◀─── coverage, pods, flows, end ────│
//! ```
//!
//! Only the period is filtered by the other node: names, Services and verdicts are known only after [`::flows::merge`].

mod client;
mod failure;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod messages;
mod own_answer;
mod own_report;
mod questions;
mod refused_clients;
mod server;
mod tls;

use std::sync::Arc;
use std::time::Duration;

use ::flows::{Filter, Listing, MissingNode, NodeReport};
use axum::response::Response;
use axum::routing::get;
use axum::{Router, extract};
use node_api::config::MembershipKind;
use node_api::view::printable_name;
use tokio::sync::{Mutex, Semaphore};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, timeout_at};

use self::client::{Client, Settings};
use self::failure::Failure;
use self::messages::Request;
use super::routes::{Query, respond};
use crate::core::produces;
use crate::core::{Context, State};

produces!(super::Flows: Settings, Turn);

/// For all nodes together.
const TIMEOUT: Duration = Duration::from_secs(20);
const MAX_CONCURRENT_NODES: usize = 64;

/// Held during a listing, so that the limit of its size also limits the memory.
#[derive(Clone, Default)]
struct Turn(Arc<Mutex<()>>);

pub(super) fn start(context: &mut Context) {
    let settings = Settings {
        port: context.config.probe_port,
        is_static: context.config.membership == MembershipKind::Static,
    };
    context.state.output().send_replace(settings);
    context.spawn(server::run(context.state.clone(), settings.port));
    context.spawn_endless(refused_clients::run(context.state.clone()));
}

pub(super) fn router() -> Router<State> {
    Router::new()
        .route("/cluster/flows", get(get_flows))
        .route("/cluster/answers", get(questions::respond))
}

async fn get_flows(extract::State(state): extract::State<State>, Query(filter): Query) -> Response {
    respond(listing(&state, &filter).await)
}

/// Asks all nodes. Those that do not report are in [`Listing::missing`].
pub(super) async fn listing(state: &State, filter: &Filter) -> Listing {
    let turn = state.shared::<Turn>();
    let _turn = turn.0.lock().await;
    let period = Request::around(filter);
    let (mut reports, missing) = ask_peers(state, period).await;
    reports.extend(own_report::collect(state, period).await);
    let filter = filter.clone();
    let merge = move || {
        let mut listing = ::flows::merge(reports);
        listing.flows.retain(|flow| filter.matches(flow));
        Listing { missing, ..listing }
    };
    spawn_blocking(merge).await.unwrap_or_default()
}

async fn ask_peers(state: &State, period: Request) -> (Vec<NodeReport>, Vec<MissingNode>) {
    let client = Arc::new(Client::new(state));
    let membership = &client.membership;
    let deadline = Instant::now() + TIMEOUT;
    let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_NODES));
    let mut requests = JoinSet::new();
    for node in membership.nodes.iter().cloned() {
        let (client, permits) = (Arc::clone(&client), Arc::clone(&permits));
        requests.spawn(async move {
            let request = async {
                let _permit = permits.acquire().await;
                // Thousands of tasks may wait, and need no memory for a connection until then.
                Box::pin(client.ask(&node, period)).await
            };
            let result = timeout_at(deadline, request).await;
            (
                node.name.clone(),
                result.unwrap_or(Err(Failure::Late(TIMEOUT))),
            )
        });
    }
    let rejected = membership.rejected.iter();
    let rejected =
        rejected.map(|(name, reason)| (name.clone(), Err(Failure::Rejected(reason.clone()))));
    let unknown = (!membership.is_known).then(|| ("other nodes".into(), Err(Failure::Unknown)));
    let mut results = requests.join_all().await;
    results.extend(rejected.chain(unknown));
    results.sort_by(|(a, _), (b, _)| a.cmp(b));
    let (mut reports, mut missing) = (Vec::new(), Vec::new());
    for (name, result) in results {
        match result {
            Ok(report) => reports.push(report),
            Err(failure) => missing.push(MissingNode {
                node: printable_name(&name).into(),
                cause: client.explain(&failure),
            }),
        }
    }
    (reports, missing)
}
