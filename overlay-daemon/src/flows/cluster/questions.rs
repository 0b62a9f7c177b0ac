//! `GET /cluster/answers?question=JSON`: returns this node's answer and, if the server is a pod on
//! another node, that node's answer too.

use std::time::Duration;

use ::flows::{Answer, Question};
use axum::Json;
use axum::extract::{self, RawQuery};
use axum::http::StatusCode;
use node_api::node_addresses;
use tokio::time::timeout;
use tracing::debug;

use super::client::FlowClient;
use super::own_answer;
use crate::core::State;

const TIMEOUT: Duration = Duration::from_secs(10);

/// This node's answer, plus the name and answer of the server's node if it is remote.
type Answers = (Answer, Option<(String, Answer)>);

pub(super) async fn respond(
    extract::State(state): extract::State<State>,
    RawQuery(query): RawQuery,
) -> Result<Json<Answers>, StatusCode> {
    let query = query.unwrap_or_default();
    let (_, text) = form_urlencoded::parse(query.as_bytes())
        .find(|(key, _)| key == "question")
        .ok_or(StatusCode::BAD_REQUEST)?;
    let question = serde_json::from_str(&text).map_err(|error| {
        debug!(%error, "rejected an invalid question about a connection");
        StatusCode::BAD_REQUEST
    })?;
    let answers = tokio::join!(
        in_time(own_answer::of(&state, question)),
        of_peer(&state, question)
    );
    Ok(Json(answers))
}

/// Asks the server's node. Returns its name and answer, or `None` if the server is not a pod on
/// another node.
async fn of_peer(state: &State, mut question: Question) -> Option<(String, Answer)> {
    let client = FlowClient::new(state);
    let server = question.server;
    let node = client.membership.nodes.iter().find(|node| {
        node.pod_cidrs
            .iter()
            .any(|cidr| cidr.contains(server) && !node_addresses(*cidr).contains(&server))
    })?;
    // To the other node, a masqueraded connection comes from our overlay address.
    if question.is_masqueraded
        && let Some(cidr) = node_api::same_family(&client.membership.own_cidrs, server.into())
    {
        question.client = cidr.network();
    }
    let answer = async {
        client
            .consult(node, question)
            .await
            .unwrap_or_else(|failure| Answer::Unknown(client.explain(&failure)))
    };
    Some((node.name.clone(), in_time(answer).await))
}

/// The answer, or `Unknown` if it takes longer than [`TIMEOUT`].
async fn in_time(answer: impl Future<Output = Answer>) -> Answer {
    timeout(TIMEOUT, answer).await.unwrap_or_else(|_| {
        Answer::Unknown(format!(
            "it has not answered within {} seconds",
            TIMEOUT.as_secs()
        ))
    })
}
