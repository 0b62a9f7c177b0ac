//! The HTTP routes. A failure is one sentence of plain text.

use std::net::IpAddr;

use axum::extract::{self, Path};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use cni::admission::Admission;
use node_api::socket::networks::{ListedNetwork, PATH, REFUSAL_PATH};
use tokio::sync::oneshot;

use super::event_loop::NetworkRequest;
use super::limits::Refusal;
use super::listing;
use crate::core::{Produced, State};
use crate::names::directory::Directory;
use crate::names::outputs::Refresh;

type Rejection = (StatusCode, String);

pub(super) fn router() -> Router<State> {
    Router::new().route(PATH, get(list).post(admit)).route(
        &format!("{REFUSAL_PATH}/{{source}}/{{destination}}"),
        get(explain),
    )
}

async fn list(
    extract::State(state): extract::State<State>,
) -> Result<Json<Vec<ListedNetwork>>, Rejection> {
    if state.queue::<NetworkRequest>().is_closed() {
        return Err(rejection(Refusal::Unavailable));
    }
    Ok(Json(listing::networks(&state.shared::<Directory>().read())))
}

/// Responds when the rules for the attachment are in force.
async fn admit(
    extract::State(state): extract::State<State>,
    Json(new): Json<Admission>,
) -> Result<StatusCode, Rejection> {
    ask(&state, Refresh).await?;
    ask(&state, |reply| NetworkRequest::Admit(new, reply))
        .await?
        .map_err(rejection)?;
    Ok(StatusCode::NO_CONTENT)
}

async fn explain(
    extract::State(state): extract::State<State>,
    Path((source, destination)): Path<(IpAddr, IpAddr)>,
) -> Result<Json<Option<&'static str>>, Rejection> {
    ask(&state, |reply| {
        NetworkRequest::Explain([source, destination], reply)
    })
    .await
    .map(Json)
}

async fn ask<M: Produced + Send, T>(
    state: &State,
    message: impl FnOnce(oneshot::Sender<T>) -> M,
) -> Result<T, Rejection> {
    let (reply, result) = oneshot::channel();
    // Without `names`, the message is dropped together with `reply`.
    drop(state.queue().send(message(reply)).await);
    result.await.map_err(|_| rejection(Refusal::Unavailable))
}

fn rejection(refusal: Refusal) -> Rejection {
    match refusal {
        Refusal::NoRules(_) => (StatusCode::SERVICE_UNAVAILABLE, refusal.to_string()),
        _ => (StatusCode::CONFLICT, refusal.to_string()),
    }
}
