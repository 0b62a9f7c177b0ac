//! The HTTP routes for the status page: the map of the cluster, and the names of this node's pods.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use ::flows::{End, Filter, Map};
use axum::body::Bytes;
use axum::extract::{self, RawQuery};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Json, Router};
use jiff::{SignedDuration, Timestamp};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::debug;

use super::{cluster, recorder};
use crate::core::produces;
use crate::core::{Context, State};

produces!(super::Flows: MapCache, NamesPort);

/// How long a map is cached for all open pages. Building one takes a request to every node.
const MAX_AGE: Duration = Duration::from_secs(5);

/// The number of past minutes that a map covers; `None` for all records.
type Period = Option<NonZeroU32>;
/// The last map as JSON. The lock is held while querying the nodes, so at most one listing is in
/// memory.
type MapCache = Arc<Mutex<Option<(Period, Bytes)>>>;

/// The port of the nodes' DNS servers, if DNS is enabled.
#[derive(Clone, Copy, Default)]
struct NamesPort(Option<u16>);

/// Publishes the setting that the map needs.
pub(super) fn start(context: &Context) {
    let port = context.config.names.then_some(context.config.names_port);
    context.state.output().send_replace(NamesPort(port));
}

pub(super) fn router() -> Router<State> {
    Router::new()
        .route("/cluster/map", get(map))
        .route("/pods/names", get(pod_names))
}

async fn pod_names(extract::State(state): extract::State<State>) -> Json<Vec<End>> {
    Json(recorder::local_pods(&state).await)
}

/// `GET /cluster/map`: returns the cached map if it covers the same period, or else builds a new
/// one.
async fn map(
    extract::State(state): extract::State<State>,
    RawQuery(query): RawQuery,
) -> Result<impl IntoResponse, (StatusCode, String)> {
    let period = parse_period(&query.unwrap_or_default())?;
    let cache = state.shared::<MapCache>();
    let mut cached = cache.lock().await;
    let json = match &*cached {
        Some((known, json)) if *known == period => json.clone(),
        _ => {
            let json = compute(&state, period).await?;
            *cached = Some((period, json.clone()));
            tokio::spawn(expire(Arc::clone(&cache)));
            json
        }
    };
    Ok(([(header::CONTENT_TYPE, "application/json")], json))
}

fn parse_period(query: &str) -> Result<Period, (StatusCode, String)> {
    if query.is_empty() {
        return Ok(None);
    }
    match query.strip_prefix("minutes=").map(str::parse) {
        Some(Ok(minutes)) => Ok(Some(minutes)),
        Some(Err(_)) | None => {
            let message = format!("the query {query:?} is invalid: use minutes=NUMBER, at least 1");
            Err((StatusCode::BAD_REQUEST, message))
        }
    }
}

/// Asks all nodes, and returns the map of their flows as JSON.
async fn compute(state: &State, period: Period) -> Result<Bytes, (StatusCode, String)> {
    let period = period.map(|minutes| SignedDuration::from_mins(minutes.get().into()));
    let filter = Filter {
        // If the period reaches back beyond the earliest timestamp, there is no lower limit.
        since: period.and_then(|period| Timestamp::now().checked_sub(period).ok()),
        ..Filter::default()
    };
    let listing = cluster::listing(state, &filter).await;
    let NamesPort(names_port) = *state.watch().borrow();
    let json = spawn_blocking(move || serde_json::to_vec(&Map::of(&listing, names_port))).await;
    match json {
        Ok(Ok(json)) => Ok(json.into()),
        failure => {
            debug!(?failure, "cannot compute the map");
            let message = "the map cannot be computed".to_owned();
            Err((StatusCode::INTERNAL_SERVER_ERROR, message))
        }
    }
}

/// Empties the cache after [`MAX_AGE`].
async fn expire(cache: MapCache) {
    sleep(MAX_AGE).await;
    cache.lock().await.take();
}
