//! The HTTP routes for `heddle services` and `heddle trace`. They wait for the compiler's lock on a
//! thread of their own.

use std::net::IpAddr;

use axum::extract::{self, Path, RawQuery};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use node_api::socket::services::{ServiceNames, ServiceSelection};
use node_api::status::ServicePage;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::listing::{self, Announcers};
use super::names::names_at;
use super::outputs::{SharedCompiler, TableProgress};
use crate::core::State;
use crate::load_balancer::holders::Holders;

pub(super) fn router() -> Router<State> {
    Router::new()
        .route("/services", get(list))
        .route("/services/at/{address}", get(names))
}

/// Returns one page of the Services that the query selects. Without a query, this is the first page
/// of all Services.
async fn list(
    extract::State(state): extract::State<State>,
    RawQuery(query): RawQuery,
) -> Result<Json<ServicePage>, StatusCode> {
    let selection = ServiceSelection::parse(&query.unwrap_or_default());
    let holders = state.watch::<Holders>().borrow().clone();
    let announcers = Announcers::new(&state.status().bgp, holders);
    respond(&state, move |compiler| {
        listing::page(compiler, selection, &announcers)
    })
    .await
}

/// The names of the Services at an address.
async fn names(
    extract::State(state): extract::State<State>,
    Path(address): Path<IpAddr>,
) -> Result<Json<ServiceNames>, StatusCode> {
    respond(&state, move |compiler| names_at(compiler.lock(), address)).await
}

/// Answers with the result of `read`. Fails with 404 if the feature is off, and with 503 until the
/// objects are complete.
async fn respond<T: Send + 'static>(
    state: &State,
    read: impl FnOnce(&SharedCompiler) -> T + Send + 'static,
) -> Result<Json<T>, StatusCode> {
    let progress = state.watch::<TableProgress>().borrow().clone();
    if !progress.is_enabled {
        return Err(StatusCode::NOT_FOUND);
    }
    // The first write is only attempted once the objects are complete, so even a failed write shows
    // that the compiler has them.
    if !progress.is_written && progress.write_problem.is_none() {
        return Err(StatusCode::SERVICE_UNAVAILABLE);
    }
    let compiler = state.shared::<SharedCompiler>();
    spawn_blocking(move || Json(read(&compiler)))
        .await
        .map_err(|error| {
            warn!(%error, "cannot read the Services for a request");
            StatusCode::INTERNAL_SERVER_ERROR
        })
}
