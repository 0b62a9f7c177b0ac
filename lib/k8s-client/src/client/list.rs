//! Lists the objects of a kind once, without a watch.

use serde::de::DeserializeOwned;

use super::Client;
use crate::error::Action;
use crate::messages::{Metadata, Page};
use crate::transport::ANSWER_TIMEOUT;
use crate::{ApiError, Key, Kind};

impl Client {
    /// Passes each object of a kind to `visit`, page by page.
    ///
    /// # Errors
    /// The server is unreachable, or refuses the request.
    pub async fn list<T: DeserializeOwned>(
        &self,
        kind: Kind,
        mut visit: impl FnMut(Key, T),
    ) -> Result<(), ApiError> {
        let action = Action {
            verb: "list",
            resource: kind.plural(),
        };
        let invalid = |error| action.unreachable(format!("invalid answer: {error}"));
        let first = format!("{}?limit={}", kind.path, kind.page_size);
        let mut target = first.clone();
        loop {
            let body = self.transport.get(action, &target, ANSWER_TIMEOUT).await?;
            let page = Page::decode(&body).map_err(invalid)?;
            for json in &page.items {
                // An object without a name cannot be identified, and is skipped as in a watch.
                if let Some(key) = Metadata::of(json).and_then(|found| found.key(kind.identity)) {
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
