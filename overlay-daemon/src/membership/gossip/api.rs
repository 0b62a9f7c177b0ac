//! API handlers for `heddle electors`, `heddle gossip-key` and `heddle forget --stolen`. They are
//! served only on the daemon's Unix socket.

use std::net::SocketAddr;

use axum::extract::{self, Path};
use axum::http::{StatusCode, Uri};
use axum::routing::{get, post};
use axum::{Json, Router};
use gossip::{AbsentNodes, Newcomer, Predecessor, PublicKey, RotationProgress};
use node_api::Problem;
use node_api::socket::electors::{ElectorsStatus, Verb};
use tokio::sync::oneshot;

use crate::core::State;
use crate::core::produces;
use crate::membership::source::{KeyStatus, Membership};

produces!(crate::membership::MembershipFeature: GossipRequest);

pub(super) type Responder<T> = oneshot::Sender<Result<T, Problem>>;

/// A request to the task that runs the protocol, from the operator or the token issuer.
#[derive(Debug)]
pub(super) enum GossipRequest {
    ShowElectors(Responder<ElectorsStatus>),
    ChangeElectors(Verb, Vec<String>, Responder<Vec<SocketAddr>>),
    /// Proposes an elector list without this node, which is about to leave. Only applies if the
    /// electors are chosen automatically.
    Resign(Responder<()>),
    /// Leaves the cluster for good, unless the other nodes need this one.
    Retire {
        /// Whether the node has no peers, because all have been gone for the grace period or it is
        /// excluded.
        is_alone: bool,
        responder: Responder<()>,
    },
    ShowRotation(Responder<RotationProgress>),
    RotateKey(AbsentNodes, Responder<()>),
    /// Removes the node with this name, even while it runs.
    Expel(String, Responder<()>),
    /// Checks whether a key belongs to the member with this name.
    Identify(String, PublicKey, Responder<KeyStatus>),
    /// Starts testing whether the members that the newcomer would replace still answer.
    Examine(Newcomer, Responder<()>),
    /// The result of `Examine`; `None` while the test runs.
    ShowPredecessor(Newcomer, Responder<Option<Predecessor>>),
    /// Lets an examined newcomer replace the members that have not answered.
    Admit(Newcomer, Responder<()>),
}

const NOT_STARTED: &str = "the daemon has not started to gossip: `heddle status` shows why";

/// The body of an error is one sentence.
type Response<T> = Result<Json<T>, (StatusCode, String)>;

pub(in crate::membership) fn routes() -> Router<State> {
    let electors = |extract::State(state)| serve(state, GossipRequest::ShowElectors);
    let expel =
        |extract::State(state), Path(node)| serve(state, |to| GossipRequest::Expel(node, to));
    let resign = |extract::State(state)| serve(state, GossipRequest::Resign);
    let rotation = |extract::State(state)| serve(state, GossipRequest::ShowRotation);
    Router::new()
        .route("/electors", get(electors))
        .route("/resign", post(resign))
        .route("/expel/{node}", post(expel))
        .route("/electors/{verb}", post(change_electors))
        .route("/gossip-key/rotation", get(rotation).post(rotate_key))
}

/// The query's values are node names or addresses.
async fn change_electors(
    extract::State(state): extract::State<State>,
    Path(verb): Path<Verb>,
    uri: Uri,
) -> Response<Vec<SocketAddr>> {
    let pairs = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    let nodes = pairs.map(|(_, node)| node.into_owned()).collect();
    serve(state, |to| GossipRequest::ChangeElectors(verb, nodes, to)).await
}

/// The query says what happens to nodes that do not answer.
async fn rotate_key(extract::State(state): extract::State<State>, uri: Uri) -> Response<()> {
    let absent = match uri.query() {
        Some("force") => AbsentNodes::Exclude,
        Some("defer") => AbsentNodes::Defer,
        _ => AbsentNodes::Wait,
    };
    serve(state, |to| GossipRequest::RotateKey(absent, to)).await
}

/// Submits a request, and turns its result into the HTTP response.
async fn serve<T>(state: State, new: impl FnOnce(Responder<T>) -> GossipRequest) -> Response<T> {
    match state.ask(new).await {
        Some(Ok(value)) => Ok(Json(value)),
        Some(Err(problem)) => Err((StatusCode::CONFLICT, problem.to_string())),
        None => Err((StatusCode::SERVICE_UNAVAILABLE, NOT_STARTED.to_owned())),
    }
}

/// Makes the peers forget this node, which then sends nothing more.
pub(crate) async fn retire(state: &State) -> Result<(), Problem> {
    let is_alone = state.watch::<Membership>().borrow().nodes.is_empty();
    let request = |responder| GossipRequest::Retire {
        is_alone,
        responder,
    };
    ask(state, request).await
}

/// Submits a request from within the daemon and returns its result.
pub(super) async fn ask<T>(
    state: &State,
    new: impl FnOnce(Responder<T>) -> GossipRequest,
) -> Result<T, Problem> {
    let result = state.ask(new).await;
    result.unwrap_or_else(|| Err(Problem::new("this node", NOT_STARTED)))
}
