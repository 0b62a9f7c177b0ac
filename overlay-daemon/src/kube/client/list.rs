//! Lists the objects of a kind once, without disturbing its watch: a new subscriber would cause a list for all others.

use std::sync::Arc;

use tokio::sync::OnceCell;

use super::Client;
use crate::core::State;
use crate::kube::error::Action;
use crate::kube::messages::{Metadata, Page};
use crate::kube::transport::ANSWER_TIMEOUT;
use crate::kube::{ApiError, Key, Resource};

impl Client {
    /// The client of this daemon, if a feature has created it.
    pub fn existing(state: &State) -> Option<Self> {
        state.shared::<Arc<OnceCell<Self>>>().get().cloned()
    }

    /// Passes each object of a kind to `visit`, page by page.
    ///
    /// # Errors
    /// The server is unreachable, or refuses the request.
    pub async fn list<T: Resource>(&self, mut visit: impl FnMut(Key, T)) -> Result<(), ApiError> {
        let action = Action {
            verb: "list",
            resource: T::KIND.plural(),
        };
        let invalid = |error| action.unreachable(format!("invalid answer: {error}"));
        let first = format!("{}?limit={}", T::KIND.path, T::KIND.page_size);
        let mut target = first.clone();
        loop {
            let body = self.transport.get(action, &target, ANSWER_TIMEOUT).await?;
            let page = Page::decode(&body).map_err(invalid)?;
            for json in &page.items {
                if let Some(key) = Metadata::of(json).and_then(|found| found.key(T::KIND.identity))
                {
                    visit(key, serde_json::from_slice(json).map_err(invalid)?);
                }
            }
            let Some(token) = page.next else {
                return Ok(());
            };
            let token: String = form_urlencoded::byte_serialize(token.as_bytes()).collect();
            target = format!("{first}&continue={token}");
        }
    }
}
