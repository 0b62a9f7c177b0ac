//! The requests of `heddle electors` and `heddle gossip-key`, which only the daemon's Unix socket accepts.

use std::net::SocketAddr;

use axum::extract::{self, Path};
use axum::http::{StatusCode, Uri};
use axum::routing::{get, post};
use axum::{Json, Router};
use gossip::{AbsentNodes, RotationProgress};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::core::State;
use crate::model::Problem;

/// The list of electors in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ElectorsStatus {
    /// 0 for the list of the configuration; each change by command adds one.
    pub number: u64,
    /// The state of the last change, as this node knows it.
    pub change: ChangeState,
    /// The electors.
    pub electors: Vec<ListedElector>,
}

/// The state of a change of the electors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum ChangeState {
    /// This node asks the electors to accept the next list.
    Proposed,
    /// The electors copy the grants of the previous list.
    Handover,
    /// No change is in progress.
    Complete,
}

/// An elector.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ListedElector {
    /// Its gossip address.
    pub address: SocketAddr,
    /// The name of the member with this address.
    pub node: Option<String>,
    /// Whether gossip is received from it.
    pub up: bool,
}

/// What a command does with the nodes that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verb {
    /// They become the only electors.
    Set,
    /// They become electors.
    Add,
    /// They cease to be electors.
    Remove,
}

impl Verb {
    /// The path of the POST request. The response is the list of addresses that the daemon has proposed.
    pub fn path(self, nodes: &[String]) -> String {
        let verb = match self {
            Self::Set => "set",
            Self::Add => "add",
            Self::Remove => "remove",
        };
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(nodes.iter().map(|node| ("node", node)));
        format!("/electors/{verb}?{}", query.finish())
    }
}

pub(super) type Responder<T> = oneshot::Sender<Result<T, Problem>>;

/// A request to the task that runs the protocol.
#[derive(Debug)]
pub(super) enum Order {
    ShowElectors(Responder<ElectorsStatus>),
    ChangeElectors(Verb, Vec<String>, Responder<Vec<SocketAddr>>),
    ShowRotation(Responder<RotationProgress>),
    RotateKey(AbsentNodes, Responder<()>),
}

/// The body of an error is one sentence.
type Response<T> = Result<Json<T>, (StatusCode, String)>;

pub(in crate::membership) fn routes() -> Router<State> {
    let electors = |extract::State(state)| order(state, Order::ShowElectors);
    let rotation = |extract::State(state)| order(state, Order::ShowRotation);
    Router::new()
        .route("/electors", get(electors))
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
