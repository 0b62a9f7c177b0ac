//! Lists flows across all nodes.
//!
//! ```text
//! asking node                          other node, on TCP `probe_port`
//!    │◀─── TLS 1.3, both node keys ──────▶│
//!    │◀─── its clock ─────────────────────│
//!    │──── period ───────────────────────▶│
//!    │◀─── coverage, pods, flows, end ────│
//! ```
//!
//! The other node filters only by period, because names, Services and verdicts are not known until
//! [`::flows::merge`] has run.
//!
//! There is no collector, so nothing is sent until somebody asks. A source address proves nothing,
//! because pods are masqueraded to their node's address. Both nodes therefore authenticate with the
//! keys that the membership source distributes (RFC 7250); other uses of these keys sign prefixes
//! that TLS never signs. A node that exceeds a limit is reported as missing, since a partial report
//! would make refused connections look allowed.
//!
//! Rows have no source ports. If several clients are masqueraded to one address and reach one port
//! with different verdicts, the totals are right, but a verdict may be shown for the wrong client.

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

use self::client::{ClientSettings, FlowClient};
use self::failure::NodeFailure;
use self::messages::PeerRequest;
use super::routes::{Query, respond};
use crate::core::produces;
use crate::core::{Context, State};

produces!(super::Flows: ClientSettings, ListingLock);

/// The overall time limit for all nodes to report.
const TIMEOUT: Duration = Duration::from_secs(20);
const MAX_CONCURRENT_NODES: usize = 64;

/// Allows one listing at a time, so that the size limit for a listing also bounds memory use.
#[derive(Clone, Default)]
struct ListingLock(Arc<Mutex<()>>);

/// Publishes the settings for requests to other nodes. Starts one task that answers their requests,
/// and one that asks them for the names of refused clients.
pub(super) fn start(context: &mut Context) {
    let settings = ClientSettings {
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
    let lock = state.shared::<ListingLock>();
    let _guard = lock.0.lock().await;
    let period = PeerRequest::around(filter);
    let (mut reports, missing) = ask_peers(state, period).await;
    reports.push(own_report::collect(state, period).await);
    let filter = filter.clone();
    let merge = move || {
        let mut listing = ::flows::merge(reports);
        listing.flows.retain(|flow| filter.matches(flow));
        Listing { missing, ..listing }
    };
    // The task fails only if it panics, which aborts the daemon, or if the daemon is exiting.
    spawn_blocking(merge).await.unwrap_or_default()
}

/// Asks all other nodes for their flows in `period`. Returns the reports and the nodes without one,
/// both sorted by name.
async fn ask_peers(state: &State, period: PeerRequest) -> (Vec<NodeReport>, Vec<MissingNode>) {
    let client = Arc::new(FlowClient::new(state));
    let membership = &client.membership;
    let deadline = Instant::now() + TIMEOUT;
    let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_NODES));
    let mut requests = JoinSet::new();
    for node in membership.nodes.iter().cloned() {
        let client = Arc::clone(&client);
        let permits = Arc::clone(&permits);
        requests.spawn(async move {
            let request = async {
                // The semaphore is never closed, so this cannot fail.
                let _permit = permits.acquire().await;
                // Boxed, so that thousands of waiting tasks don't each reserve memory for a
                // connection.
                Box::pin(client.ask(&node, period)).await
            };
            let result = timeout_at(deadline, request)
                .await
                .unwrap_or(Err(NodeFailure::Late(TIMEOUT)));
            (node.name.clone(), result)
        });
    }
    let mut results = requests.join_all().await;
    // Nodes with an invalid record are not asked, but the listing must show that their flows are
    // missing. The same goes for all other nodes if the node list has not arrived.
    for (name, reason) in membership.rejected.iter() {
        results.push((name.clone(), Err(NodeFailure::Rejected(reason.clone()))));
    }
    if !membership.is_known {
        results.push(("other nodes".into(), Err(NodeFailure::Unknown)));
    }
    results.sort_by(|(a, _), (b, _)| a.cmp(b));
    let mut reports = Vec::new();
    let mut missing = Vec::new();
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
