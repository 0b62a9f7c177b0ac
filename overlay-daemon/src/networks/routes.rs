//! The HTTP routes for the plugins, the drivers and `heddle networks`. Error responses are one
//! sentence of plain text.

use std::net::IpAddr;

use axum::extract::{self, Path, RawQuery};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use base::PortRange;
use cni::admission::Admission;
use node_api::socket::networks::{ListedNetwork, PATH, REFUSAL_PATH};
use tokio::sync::oneshot;

use super::event_loop::NetworkRequest;
use super::limits::Refusal;
use super::listing;
use crate::core::{Produced, State};
use crate::names::directory::Directory;
use crate::names::outputs::Refresh;

/// The status and the text of an error response.
type Rejection = (StatusCode, String);

pub(super) fn router() -> Router<State> {
    let refusal_path = format!("{REFUSAL_PATH}/{{source}}/{{destination}}");
    Router::new()
        .route(PATH, get(list).post(admit))
        .route(&refusal_path, get(explain))
}

async fn list(
    extract::State(state): extract::State<State>,
) -> Result<Json<Vec<ListedNetwork>>, Rejection> {
    // The queue is open only while the event loop is running.
    if state.queue::<NetworkRequest>().is_closed() {
        return Err(rejection(Refusal::Unavailable));
    }
    Ok(Json(listing::networks(&state.shared::<Directory>().read())))
}

/// Responds once the attachment's rules are applied.
async fn admit(
    extract::State(state): extract::State<State>,
    Json(admission): Json<Admission>,
) -> Result<StatusCode, Rejection> {
    // The plugin has just written the lease, which `names` may not have read yet.
    ask(&state, Refresh).await?;
    let verdict = ask(&state, |reply| NetworkRequest::Admit { admission, reply }).await?;
    verdict.map_err(rejection)?;
    Ok(StatusCode::NO_CONTENT)
}

/// Responds with the reason why this node refuses a connection, or `null` if it is allowed.
async fn explain(
    extract::State(state): extract::State<State>,
    Path((source, destination)): Path<(IpAddr, IpAddr)>,
    RawQuery(port): RawQuery,
) -> Result<Json<Option<&'static str>>, Rejection> {
    let port = port.map(|port| port.parse::<PortRange>()).transpose();
    let port = port.map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
    let request = |reply| NetworkRequest::Explain {
        source,
        destination,
        port: port.map(|port| (port.protocol, port.first)),
        reply,
    };
    let reason = ask(&state, request).await?;
    Ok(Json(reason))
}

/// Sends a message to the task that reads its queue, and waits for the reply. `message` builds the
/// message around the reply sender.
async fn ask<M: Produced + Send, T>(
    state: &State,
    message: impl FnOnce(oneshot::Sender<T>) -> M,
) -> Result<T, Rejection> {
    let (reply, result) = oneshot::channel();
    // Either channel is closed only if the task is not running because `names` is off.
    let sent = state.queue().send(message(reply)).await;
    sent.map_err(|_| rejection(Refusal::Unavailable))?;
    result.await.map_err(|_| rejection(Refusal::Unavailable))
}

/// Converts a refusal to a response. The plugin only asks the runtime to retry on status 503.
fn rejection(refusal: Refusal) -> Rejection {
    match refusal {
        Refusal::NoRules(_) => (StatusCode::SERVICE_UNAVAILABLE, refusal.to_string()),
        _ => (StatusCode::CONFLICT, refusal.to_string()),
    }
}
