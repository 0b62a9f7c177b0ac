//! The requests of `heddle electors` and `heddle gossip-key`, which only the daemon's Unix socket accepts.

use std::net::SocketAddr;

use axum::extract::{self, Path};
use axum::http::{StatusCode, Uri};
use axum::routing::{get, post};
use axum::{Json, Router};
use gossip::{AbsentNodes, RotationProgress};
use node_api::Problem;
use node_api::socket::electors::{ElectorsStatus, Verb};
use tokio::sync::oneshot;

use crate::core::State;
use crate::core::produces;

produces!(crate::membership::MembershipFeature: Order);

pub(super) type Responder<T> = oneshot::Sender<Result<T, Problem>>;

/// A request to the task that runs the protocol.
#[derive(Debug)]
pub(super) enum Order {
    ShowElectors(Responder<ElectorsStatus>),
    ChangeElectors(Verb, Vec<String>, Responder<Vec<SocketAddr>>),
    Resign(Responder<()>),
    ShowRotation(Responder<RotationProgress>),
    RotateKey(AbsentNodes, Responder<()>),
}

/// The body of an error is one sentence.
type Response<T> = Result<Json<T>, (StatusCode, String)>;

pub(in crate::membership) fn routes() -> Router<State> {
    let electors = |extract::State(state)| order(state, Order::ShowElectors);
    let resign = |extract::State(state)| order(state, Order::Resign);
    let rotation = |extract::State(state)| order(state, Order::ShowRotation);
    Router::new()
        .route("/electors", get(electors))
        .route("/resign", post(resign))
        .route("/electors/{verb}", post(change_electors))
        .route("/gossip-key/rotation", get(rotation).post(rotate_key))
}

async fn change_electors(
    extract::State(state): extract::State<State>,
    Path(verb): Path<Verb>,
    uri: Uri,
) -> Response<Vec<SocketAddr>> {
    let pairs = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    let nodes = pairs.map(|(_, node)| node.into_owned()).collect();
    order(state, |to| Order::ChangeElectors(verb, nodes, to)).await
}

async fn rotate_key(extract::State(state): extract::State<State>, uri: Uri) -> Response<()> {
    let absent = match uri.query() {
        Some("force") => AbsentNodes::Exclude,
        _ => AbsentNodes::Wait,
    };
    order(state, |to| Order::RotateKey(absent, to)).await
}

async fn order<T>(state: State, new: impl FnOnce(Responder<T>) -> Order) -> Response<T> {
    let (responder, response) = oneshot::channel();
    // A closed queue drops the responder.
    let _ = state.queue().send(new(responder)).await;
    match response.await {
        Ok(Ok(value)) => Ok(Json(value)),
        Ok(Err(problem)) => Err((StatusCode::CONFLICT, problem.to_string())),
        Err(_) => Err((
            StatusCode::SERVICE_UNAVAILABLE,
            "the daemon has not started to gossip: `heddle status` shows why".to_owned(),
        )),
    }
}
