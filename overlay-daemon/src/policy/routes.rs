//! The HTTP routes: `POST /pods` for the plugin, and `GET /policy` for `heddle policy`.

use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router, extract};

use super::description::Description;
use super::enforcer::Enforcer;
use super::new_pod::AdmissionRequest;
use crate::core::State;

pub(super) fn router() -> Router<State> {
    Router::new()
        .route("/pods", post(admit))
        .route("/policy", get(describe))
}

/// Responds when the policies for the pod are in force.
async fn admit(
    extract::State(state): extract::State<State>,
    Json(request): Json<AdmissionRequest>,
) -> Result<StatusCode, (StatusCode, String)> {
    let unavailable = |message| (StatusCode::SERVICE_UNAVAILABLE, message);
    let off =
        "NetworkPolicy: the policies for the pod are not in force: \"network_policy\" is false";
    enforcer(&state)
        .ok_or_else(|| unavailable(off.to_owned()))?
        .admit(request)
        .await
        .map_err(|problem| unavailable(problem.to_string()))?;
    Ok(StatusCode::NO_CONTENT)
}

async fn describe(
    extract::State(state): extract::State<State>,
) -> Result<Json<Description>, StatusCode> {
    let enforcer = enforcer(&state).ok_or(StatusCode::NOT_FOUND)?;
    let description = enforcer.describe().await;
    description.map(Json).ok_or(StatusCode::SERVICE_UNAVAILABLE)
}

/// `None` if `network_policy` is off.
fn enforcer(state: &State) -> Option<Enforcer> {
    state.watch::<Option<Enforcer>>().borrow().clone()
}
