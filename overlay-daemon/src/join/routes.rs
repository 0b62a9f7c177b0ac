//! Token and leave handlers on the Unix socket. A refusal is status 409 with the reason as text.

use axum::extract::{self, Path};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use node_api::Problem;
use node_api::socket::tokens::ListedToken;

use super::issuer::{IssuerCommand, TokenLimits};
use super::token::Token;
use crate::core::State;
use crate::membership::gossip::retire;
use crate::membership::source::Membership;

type Response<T> = Result<Json<T>, (StatusCode, String)>;

pub(super) fn routes() -> Router<State> {
    Router::new()
        .route("/tokens", get(list))
        .route("/create-token/{seconds}/{uses}", post(create))
        .route("/revoke-token/{id}", post(revoke))
        .route("/leave", post(leave))
}

async fn list(extract::State(state): extract::State<State>) -> Response<Vec<ListedToken>> {
    respond(state.ask(IssuerCommand::List).await.map(Ok))
}

/// Creates a token and returns its text. A `uses` of 0 means unlimited.
async fn create(
    extract::State(state): extract::State<State>,
    Path((seconds, uses)): Path<(u32, u16)>,
) -> Response<String> {
    let uses = (uses > 0).then_some(uses);
    let limits = TokenLimits { seconds, uses };
    let created = state
        .ask(|result| IssuerCommand::Create(limits, result))
        .await;
    respond(created.map(|result| token_text(&result?)))
}

fn token_text(token: &Token) -> Result<String, Problem> {
    token
        .encode()
        .map_err(|error| Problem::new("this node", format!("cannot encode the token: {error}")))
}

async fn revoke(
    extract::State(state): extract::State<State>,
    Path(id): Path<String>,
) -> Response<()> {
    respond(state.ask(|result| IssuerCommand::Revoke(id, result)).await)
}

/// Tells the other nodes, through gossip, that this node is leaving the cluster.
async fn leave(extract::State(state): extract::State<State>) -> Response<()> {
    if !state.watch::<Membership>().borrow().is_known {
        let problem = Problem::new(
            "cannot leave",
            "the daemon does not know the other nodes yet",
        )
        .with_remedy("fix what `heddle status` reports");
        return respond(Some(Err(problem)));
    }
    respond(Some(retire(&state).await))
}

/// Turns the result of a command into the response. `result` is `None` if no task has taken the
/// command.
fn respond<T>(result: Option<Result<T, Problem>>) -> Response<T> {
    let without_gossip = || {
        Err(Problem::new(
            "\"membership\"",
            "this command requires \"gossip\"",
        ))
    };
    let result = result.unwrap_or_else(without_gossip);
    result
        .map(Json)
        .map_err(|problem| (StatusCode::CONFLICT, problem.to_string()))
}
