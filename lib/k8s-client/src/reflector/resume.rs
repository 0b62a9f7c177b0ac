//! Replaces the first list by the objects of the journal and the changes since then.
//!
//! The subscriber gets both as one list. It must not take the stored objects for the current ones: the kernel may have newer rules.

use std::time::Duration;

use tokio::time::timeout;

use super::{Message, Reflector, Step};
use crate::Scope;
use crate::messages::{Metadata, WatchEvent, WatchEventType};
use crate::transport::Interruption;

/// A watch does not mark the end of its backlog. The backlog is over if a watch of this duration, the shortest, has no event.
const ROUND: Duration = Duration::from_secs(1);
const TIME_LIMIT: Duration = Duration::from_secs(10);
/// The changes are held in memory and arrive uncompressed, so a list is better than more of them.
const MAX_BACKLOG_BYTES: usize = 8 << 20;

impl Reflector {
    /// `None` if a list is needed, which also reports any failure.
    pub(super) async fn resume(&mut self, scope: &Scope) -> Option<Step> {
        let stored = self
            .stored
            .take()
            .filter(|stored| stored.is_resumable(scope))?;
        let (version, count) = (
            stored.checkpoint.version,
            u32::try_from(stored.objects.len()).ok()?,
        );
        let backlog = timeout(TIME_LIMIT, self.backlog(scope, version, count))
            .await
            .ok()??;
        self.begin_list(scope).await;
        for object in stored.objects {
            self.send(Message::Listed(object)).await;
        }
        (self.version, self.object_count) = (version.to_string(), count);
        for event in backlog {
            self.forward(event).await;
        }
        self.end_list(scope, self.version.clone()).await;
        Some(Step::Watch)
    }

    /// The changes from `version`, at which there were `count` objects, up to the server's current version. A lower version or another
    /// number of objects shows a restored backup or another cluster.
    async fn backlog(
        &self,
        scope: &Scope,
        mut version: u64,
        mut count: u32,
    ) -> Option<Vec<WatchEvent>> {
        let page = self.page(scope, 1, None).await.ok()?;
        let expected = page.remaining?.checked_add(page.items.len())?;
        let current = page
            .version
            .parse()
            .ok()
            .filter(|current: &u64| *current >= version)?;
        let (mut events, mut room) = (Vec::new(), MAX_BACKLOG_BYTES);
        'rounds: while version < current {
            let start = version;
            let mut lines = self
                .open_watch(scope, &version.to_string(), ROUND)
                .await
                .ok()?;
            while version < current {
                let line = match lines.next().await {
                    Err(Interruption::Ended) if version == start => break 'rounds,
                    Err(Interruption::Ended) => break,
                    line => line.ok()?,
                };
                room = room.checked_sub(line.len())?;
                let event = WatchEvent::decode(&line)
                    .ok()
                    .filter(|event| event.kind != WatchEventType::Error)?;
                version = Metadata::of(&event.object)?.resource_version.parse().ok()?;
                if version <= current {
                    count = count.checked_add_signed(event.kind.growth())?;
                    events.push(event);
                }
            }
        }
        (usize::try_from(count) == Ok(expected)).then_some(events)
    }
}
