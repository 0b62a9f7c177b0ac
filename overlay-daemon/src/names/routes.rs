//! The HTTP routes for `heddle names`. A failure is one sentence of plain text.

use axum::extract::{self, RawQuery};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use cni::networks::DEFAULT;
use node_api::socket::names::{ListedName, NameSelection, NameState, PATH};
use tokio::sync::oneshot;

use super::directory::Directory;
use super::listing::listed_name;
use super::own::{NameAction, NameCommand, OwnReport};
use super::scope::ScopedName;
use crate::core::State;

/// The status and the text of an error response.
type Rejection = (StatusCode, String);

pub(super) fn router() -> Router<State> {
    let add = |extract::State(state), RawQuery(query)| change(state, query, NameAction::Add);
    let remove = |extract::State(state), RawQuery(query)| change(state, query, NameAction::Remove);
    Router::new().route(PATH, get(list).put(add).delete(remove))
}

/// Lists the names of all nodes, and those that the operator has removed on this one.
async fn list(
    extract::State(state): extract::State<State>,
) -> Result<Json<Vec<ListedName>>, Rejection> {
    // The queue is open only while `names` is on.
    if state.queue::<NameCommand>().is_closed() {
        return Err(disabled());
    }
    let mut names = state.watch::<OwnReport>().borrow().removed.clone();
    for (node, entry) in state.shared::<Directory>().read().index.entries() {
        // The table of a node is hidden while that node is down or silent.
        let name_state = if entry.is_hidden {
            NameState::Down
        } else {
            NameState::Active
        };
        for record in entry.records() {
            // Skip the records that describe networks.
            let Some(scoped) = ScopedName::parse(record.name) else {
                continue;
            };
            names.push(ListedName {
                name: scoped.to_string(),
                network: (scoped.network != DEFAULT).then(|| scoped.network.to_owned()),
                ..listed_name(record, node, name_state)
            });
        }
    }
    Ok(Json(names))
}

/// Adds or removes the name in the query. Responds when the change is on disk.
async fn change(
    state: State,
    query: Option<String>,
    action: NameAction,
) -> Result<StatusCode, Rejection> {
    let Some(selection) = query.as_deref().and_then(NameSelection::parse) else {
        let text = "the query needs a name, and may have an address";
        return Err((StatusCode::BAD_REQUEST, text.to_owned()));
    };
    let (reply, result) = oneshot::channel();
    let command = NameCommand {
        action,
        selection,
        reply,
    };
    // Both channels are closed only while the feature is off.
    state.queue().send(command).await.map_err(|_| disabled())?;
    let result = result.await.map_err(|_| disabled())?;
    result.map_err(|problem| (StatusCode::CONFLICT, problem.to_string()))?;
    Ok(StatusCode::NO_CONTENT)
}

fn disabled() -> Rejection {
    let text = "names are off on this node: set \"names = true\" in its configuration, and restart the daemon";
    (StatusCode::NOT_IMPLEMENTED, text.to_owned())
}
