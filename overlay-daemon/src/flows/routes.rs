//! `GET /flows`, and helpers shared with the other routes that return flows.

use std::iter::once;

use axum::body::Body;
use axum::extract::{self, FromRequestParts};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Router, routing::get};
use flows::{Coverage, Filter, InvalidFilter, Listing, MissingNode};
use futures_util::stream;
use serde::Serialize;

use super::records::SharedRecords;
use crate::core::State;

const FLOWS_PER_CHUNK: usize = 32;

pub(super) fn router() -> Router<State> {
    Router::new().route("/flows", get(list))
}

async fn list(extract::State(state): extract::State<State>, Query(filter): Query) -> Response {
    let (flows, coverage) = state.shared::<SharedRecords>().snapshot(&filter);
    stream_listing(flows, &[coverage], &[])
}

/// The filter in the query string.
#[derive(Debug)]
pub(super) struct Query(pub Filter);

impl<S: Sync> FromRequestParts<S> for Query {
    type Rejection = (StatusCode, String);

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Self::Rejection> {
        let filter = parts.uri.query().unwrap_or_default().parse();
        let rejection = |error: InvalidFilter| (StatusCode::BAD_REQUEST, error.to_string());
        filter.map(Self).map_err(rejection)
    }
}

pub(super) fn respond(listing: Listing) -> Response {
    stream_listing(listing.flows, &listing.nodes, &listing.missing)
}

/// Encodes a [`Listing`] incrementally while sending it. The JSON repeats the labels in every flow,
/// so it is several times the size of the listing in memory.
fn stream_listing(
    flows: Vec<impl Serialize + Send + 'static>,
    nodes: &[Coverage],
    missing: &[MissingNode],
) -> Response {
    // The body is `{"nodes":…,"missing":…,"flows":[`, the chunks of flows, and `]}`. An error in a
    // part aborts the response.
    let head = serde_json::to_string(nodes).and_then(|nodes| {
        let missing = serde_json::to_string(missing)?;
        Ok(format!(r#"{{"nodes":{nodes},"missing":{missing},"flows":["#).into_bytes())
    });
    let starts = (0..flows.len()).step_by(FLOWS_PER_CHUNK);
    let chunks = once(head)
        .chain(starts.map(move |start| encode_chunk(&flows, start)))
        .chain(once(Ok(b"]}".to_vec())));
    let body = Body::from_stream(stream::iter(chunks));
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

/// Encodes up to [`FLOWS_PER_CHUNK`] flows as array elements, beginning at index `start`.
fn encode_chunk(flows: &[impl Serialize], start: usize) -> serde_json::Result<Vec<u8>> {
    let mut chunk = Vec::new();
    for (index, flow) in flows.iter().enumerate().skip(start).take(FLOWS_PER_CHUNK) {
        if index > 0 {
            chunk.push(b',');
        }
        serde_json::to_writer(&mut chunk, flow)?;
    }
    Ok(chunk)
}
