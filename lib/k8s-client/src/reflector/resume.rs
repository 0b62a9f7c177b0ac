//! Replaces the first list with the journal's objects plus the changes since it was written.
//!
//! The subscriber receives both as one list. It must not mistake the stored objects for current
//! ones, because the kernel may have newer rules.
//!
//! The *backlog* consists of the watch events between the journal's version and the server's
//! current one. The reflector tries to resume only once, for its first scope.

use std::time::Duration;

use tokio::time::timeout;

use super::{Message, Reflector, Step};
use crate::Scope;
use crate::messages::{Metadata, WatchEvent, WatchEventType};
use crate::transport::Interruption;

/// A watch does not mark the end of its backlog. We assume the backlog is over when a watch of this
/// duration, the shortest possible, returns no event.
const ROUND: Duration = Duration::from_secs(1);
/// The time limit for reading the whole backlog.
const TIME_LIMIT: Duration = Duration::from_secs(10);
/// The backlog arrives uncompressed and is held in memory, so above this size a list is cheaper.
const MAX_BACKLOG_BYTES: usize = 8 << 20;

impl Reflector {
    /// Sends the stored objects and their backlog as the first list. `None` if a list from the
    /// server is needed, which also reports any failure.
    pub(super) async fn resume(&mut self, scope: &Scope) -> Option<Step> {
        let stored = self.stored.take()?;
        if !stored.is_resumable(scope) {
            return None;
        }
        let version = stored.checkpoint.version;
        let count = u32::try_from(stored.objects.len()).ok()?;
        let Ok(Some(backlog)) =
            timeout(TIME_LIMIT, self.fetch_backlog(scope, version, count)).await
        else {
            tracing::debug!(
                "cannot resume from the journal of {}: listing them",
                self.kind.plural()
            );
            return None;
        };
        self.begin_list(scope).await;
        for object in stored.objects {
            self.send(Message::Listed(object)).await;
        }
        self.version = version.to_string();
        self.object_count = count;
        for event in backlog {
            self.forward(event).await;
        }
        self.end_list(scope, self.version.clone()).await;
        Some(Step::Watch)
    }

    /// The changes from `version`, at which there were `count` objects, up to the server's current
    /// version.
    ///
    /// `None` if we cannot resume from the journal: a lower version or a different object count
    /// indicates a restored backup or another cluster. A failed request also returns `None`; the
    /// list that follows will retry and report the error.
    async fn fetch_backlog(
        &self,
        scope: &Scope,
        version: u64,
        count: u32,
    ) -> Option<Vec<WatchEvent>> {
        // A one-object page reveals the server's current version and the number of remaining
        // objects.
        let page = self.fetch_page(scope, 1, None).await.ok()?;
        let current_count = page.remaining?.checked_add(page.items.len())?;
        let current_version: u64 = page.version.parse().ok()?;
        if current_version < version {
            return None;
        }
        let events = self.fetch_events(scope, version, current_version).await?;
        let mut resulting_count = usize::try_from(count).ok()?;
        for event in &events {
            resulting_count = resulting_count.checked_add_signed(event.kind.growth() as isize)?;
        }
        (resulting_count == current_count).then_some(events)
    }

    /// The events after `version` up to `last_version`, from watches of one [`ROUND`] each. `None`
    /// if they exceed [`MAX_BACKLOG_BYTES`], or after any error: the caller falls back to a list.
    async fn fetch_events(
        &self,
        scope: &Scope,
        mut version: u64,
        last_version: u64,
    ) -> Option<Vec<WatchEvent>> {
        let mut events = Vec::new();
        let mut free_bytes = MAX_BACKLOG_BYTES;
        while version < last_version {
            let round_start = version;
            let mut lines = self
                .open_watch(scope, &version.to_string(), ROUND)
                .await
                .ok()?;
            while version < last_version {
                let line = match lines.next().await {
                    Ok(line) => line,
                    // No event in a whole round: the remaining versions belong to other kinds.
                    Err(Interruption::Ended) if version == round_start => return Some(events),
                    Err(Interruption::Ended) => break,
                    Err(_) => return None,
                };
                free_bytes = free_bytes.checked_sub(line.len())?;
                let event = WatchEvent::decode(&line).ok()?;
                if event.kind == WatchEventType::Error {
                    return None;
                }
                version = Metadata::of(&event.object)?.resource_version.parse().ok()?;
                // A later event is left to the ordinary watch.
                if version <= last_version {
                    events.push(event);
                }
            }
        }
        Some(events)
    }
}
