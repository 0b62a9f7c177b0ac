//! Reads all objects of a kind: in pages, or as one stream, which the server need not hold in
//! memory (KEP-3157).

use std::time::Duration;

use hyper::body::Bytes;
use serde::Deserialize;
use tokio::time::sleep_until;

use super::{Message, Reflector, Step};
use crate::messages::{Page, WatchEvent, WatchEventType};
use crate::transport::ANSWER_TIMEOUT;
use crate::{ApiError, ErrorKind, Scope};

/// The time limit of a list after a failure: an overloaded server may need longer for a page.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Shorter lists are not streamed, because the stream repeats the first page.
const MIN_STREAMED_PAGES: usize = 25;

#[derive(Deserialize)]
struct Bookmark {
    metadata: BookmarkMetadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct BookmarkMetadata {
    resource_version: String,
    annotations: BookmarkAnnotations,
}

#[derive(Deserialize)]
struct BookmarkAnnotations {
    /// `"true"` in the bookmark that follows the last object of a stream.
    #[serde(rename = "k8s.io/initial-events-end")]
    end_of_stream: String,
}

impl Reflector {
    /// Sends all objects of `scope` to the subscription, and repeats failed requests until the list
    /// is complete. A kind that the server lacks yields an empty list, and this method then waits
    /// for it to appear.
    pub(super) async fn list(&mut self, scope: &Scope) -> Step {
        // The `continue` token for the next page; `None` before the first.
        let mut token: Option<String> = None;
        let mut version = String::new();
        let mut has_failed = false;
        loop {
            let page = match self
                .fetch_page(scope, self.kind.page_size, token.as_deref())
                .await
            {
                Ok(page) => page,
                Err(error) if self.is_absent(&error) => {
                    self.recover();
                    self.begin_list(scope).await;
                    // The empty list has no version. None is needed, because the next step is a
                    // list, not a watch.
                    self.end_list(scope, String::new()).await;
                    self.wait_for_kind(scope).await;
                    return Step::List;
                }
                // An expired token comes with a replacement; without one, the list starts again.
                // The remaining pages are then newer than the first. The watch starts at the
                // version of the first, so it misses no change.
                Err(error) if error.kind == ErrorKind::Expired && token.is_some() => {
                    self.pause();
                    token = error
                        .next_token
                        .map(String::from)
                        .filter(|token| !token.is_empty());
                    continue;
                }
                Err(error) => {
                    self.fail(error);
                    has_failed = true;
                    continue;
                }
            };
            self.recover();
            if token.is_none() {
                // This is the first page. If its version shows a restored backup, the call does not
                // return.
                self.detect_restore(&page.version).await;
                let is_long = page
                    .remaining
                    .is_some_and(|remaining| remaining > MIN_STREAMED_PAGES * page.items.len());
                if is_long {
                    let streamed = self.stream(scope, &page.version).await;
                    if let Some(streamed_version) = streamed {
                        version = streamed_version;
                        break;
                    }
                }
                self.begin_list(scope).await;
                version = page.version;
            }
            for json in page.items {
                self.send_listed(json).await;
            }
            token = page.next;
            if token.is_none() {
                break;
            }
        }
        self.end_list(scope, version).await;
        // Reset the back-off only if a page failed. Otherwise it comes from failing watches, and a
        // successful list doesn't show that they work again.
        if has_failed {
            self.backoff.reset();
        }
        Step::Watch
    }

    /// Sends all objects as the initial events of a watch, and returns their version. After any
    /// failure, returns `None`, and the caller starts the list again in pages, which reports a
    /// lasting problem.
    ///
    /// The caller then opens an ordinary watch. Keeping this one open would make the server
    /// compress every event for every node.
    async fn stream(&mut self, scope: &Scope, oldest_version: &str) -> Option<String> {
        let parameters = [
            ("watch", "true"),
            ("sendInitialEvents", "true"),
            ("resourceVersion", oldest_version),
            ("resourceVersionMatch", "NotOlderThan"),
            ("allowWatchBookmarks", "true"),
        ];
        let target = self.target(scope, parameters);
        let mut lines = self.transport.stream(self.action("watch"), &target).await?;
        self.begin_list(scope).await;
        loop {
            let line = lines.next().await.ok()?;
            let event = WatchEvent::decode(&line).ok()?;
            match event.kind {
                WatchEventType::Added => self.send_listed(event.object).await,
                WatchEventType::Bookmark => {
                    let Bookmark { metadata } = serde_json::from_slice(&event.object).ok()?;
                    let is_end = metadata.annotations.end_of_stream == "true";
                    return is_end.then_some(metadata.resource_version);
                }
                _ => return None,
            }
        }
    }

    pub(super) async fn begin_list(&mut self, scope: &Scope) {
        self.object_count = 0;
        self.send(Message::Listing(scope.clone())).await;
    }

    async fn send_listed(&mut self, json: Bytes) {
        let metadata = self.metadata(&json);
        if let Some(object) =
            metadata.and_then(|metadata| metadata.identify(self.kind.identity, json))
        {
            self.object_count = self.object_count.saturating_add(1);
            self.send(Message::Listed(object)).await;
        }
    }

    /// Tells the subscription that the list is complete. The next watch starts at `version`.
    pub(super) async fn end_list(&mut self, scope: &Scope, version: String) {
        self.version = version;
        self.send(Message::Synced {
            scope: scope.clone(),
            // A non-numeric version becomes 0.
            version: self.version.parse().unwrap_or_default(),
        })
        .await;
    }

    /// Requests up to `limit` objects, after the current back-off. `token` continues a list.
    pub(super) async fn fetch_page(
        &self,
        scope: &Scope,
        limit: u32,
        token: Option<&str>,
    ) -> Result<Page, ApiError> {
        sleep_until(self.not_before).await;
        let limit = limit.to_string();
        let parameters = [("limit", limit.as_str())]
            .into_iter()
            .chain(token.map(|token| ("continue", token)));
        let target = self.target(scope, parameters);
        let timeout = if self.failure.borrow().is_some() {
            RETRY_TIMEOUT
        } else {
            ANSWER_TIMEOUT
        };
        let action = self.action("list");
        let body = self.transport.get(action, &target, timeout).await?;
        Page::decode(&body).map_err(|error| action.unreachable(format!("invalid answer: {error}")))
    }
}
