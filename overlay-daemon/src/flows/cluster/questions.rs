//! `GET /cluster/answers?question=JSON`: the answers of this node and, if the server is a pod of another one, of that node.

use std::time::Duration;

use ::flows::{Answer, Question};
use axum::Json;
use axum::extract::{self, RawQuery};
use axum::http::StatusCode;
use node_api::node_addresses;
use tokio::time::timeout;

use super::client::Client;
use super::own_answer;
use crate::core::State;

const TIMEOUT: Duration = Duration::from_secs(10);

/// The other node has its name.
type Answers = (Answer, Option<(String, Answer)>);

pub(super) async fn respond(
    extract::State(state): extract::State<State>,
    RawQuery(query): RawQuery,
) -> Result<Json<Answers>, StatusCode> {
    let query = query.unwrap_or_default();
    let text = form_urlencoded::parse(query.as_bytes()).find(|(key, _)| key == "question");
    let question = text
        .and_then(|(_, text)| serde_json::from_str(&text).ok())
        .ok_or(StatusCode::BAD_REQUEST)?;
    Ok(Json(tokio::join!(
        in_time(own_answer::of(&state, question)),
        of_peer(&state, question)
    )))
}

async fn of_peer(state: &State, mut question: Question) -> Option<(String, Answer)> {
    let (client, server) = (Client::new(state), question.server);
    let mut nodes = client.membership.nodes.iter();
    let node = nodes.find(|node| {
        node.pod_cidrs
            .iter()
            .any(|cidr| cidr.contains(server) && !node_addresses(*cidr).contains(&server))
    })?;
    if let Some(cidr) = node_api::same_family(&client.membership.own_cidrs, server.into())
        .filter(|_| question.is_masqueraded)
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

async fn in_time(answer: impl Future<Output = Answer>) -> Answer {
    timeout(TIMEOUT, answer).await.unwrap_or_else(|_| {
        Answer::Unknown(format!(
            "it has not answered within {} seconds",
            TIMEOUT.as_secs()
        ))
    })
}
