//! The HTTP routes for `heddle names`. A failure is one sentence of plain text.

use axum::extract::{self, RawQuery};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use cni::networks::DEFAULT;
use node_api::socket::names::{ListedName, NameState, PATH, Selection};
use tokio::sync::oneshot;

use super::directory::Directory;
use super::listing::listed_name;
use super::own::{Action, NameCommand, OwnReport};
use super::scope::ScopedName;
use crate::core::State;

type Refusal = (StatusCode, String);

pub(super) fn router() -> Router<State> {
    let add = |extract::State(state), RawQuery(query)| change(state, query, Action::Add);
    let remove = |extract::State(state), RawQuery(query)| change(state, query, Action::Remove);
    Router::new().route(PATH, get(list).put(add).delete(remove))
}

async fn list(
    extract::State(state): extract::State<State>,
) -> Result<Json<Vec<ListedName>>, Refusal> {
    if state.queue::<NameCommand>().is_closed() {
        return Err(disabled());
    }
    let mut names = state.watch::<OwnReport>().borrow().removed.clone();
    for (node, entry) in state.shared::<Directory>().read().index.entries() {
        let state = if entry.is_hidden {
            NameState::Down
        } else {
            NameState::Active
        };
        names.extend(entry.records().filter_map(|record| {
            let scoped = ScopedName::parse(record.name)?;
            Some(ListedName {
                name: scoped.to_string(),
                network: (scoped.network != DEFAULT).then(|| scoped.network.to_owned()),
                ..listed_name(record, node, state)
            })
        }));
    }
    Ok(Json(names))
}

async fn change(
    state: State,
    query: Option<String>,
    action: Action,
) -> Result<StatusCode, Refusal> {
    let selection = Selection::parse(&query.unwrap_or_default());
    let malformed = || {
        (
            StatusCode::BAD_REQUEST,
            "the query needs a name, and may have an address".to_owned(),
        )
    };
    let selection = selection.ok_or_else(malformed)?;
    let (reply, result) = oneshot::channel();
    // Without the feature, the command is dropped together with `reply`.
    drop(
        state
            .queue()
            .send(NameCommand {
                action,
                selection,
                reply,
            })
            .await,
    );
    let result = result.await.map_err(|_| disabled())?;
    result.map_err(|problem| (StatusCode::CONFLICT, problem.to_string()))?;
    Ok(StatusCode::NO_CONTENT)
}

fn disabled() -> Refusal {
    let text = "names are off on this node: set \"names = true\" in its configuration, and restart the daemon";
    (StatusCode::NOT_IMPLEMENTED, text.to_owned())
}
