//! Chooses the scope of the pod watch, widening it immediately and narrowing it after a delay.

use std::future::pending;
use std::time::Duration;

use async_util::ticks;
use policy::description::PodScope;
use tokio::sync::watch;
use tokio::time::Instant;

/// Deleting and recreating a policy within this time causes neither a relist nor provisional rules.
const NARROWING_DELAY: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct ScopeSelector {
    /// `None` until the policies are known.
    needed: watch::Receiver<Option<PodScope>>,
    current: Option<PodScope>,
    narrow_at: Option<Instant>,
}

impl ScopeSelector {
    pub fn new(needed: watch::Receiver<Option<PodScope>>) -> Self {
        Self {
            needed,
            current: None,
            narrow_at: None,
        }
    }

    /// Waits for the first scope, or for the scope to change. Cancel-safe.
    pub async fn next(&mut self) -> PodScope {
        loop {
            let needed = *self.needed.borrow_and_update();
            match (self.current, needed) {
                (Some(PodScope::Cluster), Some(PodScope::Node)) => {
                    self.narrow_at
                        .get_or_insert_with(|| Instant::now() + NARROWING_DELAY);
                }
                (current, Some(scope)) if current != needed => return self.select(scope),
                // The current scope is needed, so a planned narrowing is cancelled.
                _ => self.narrow_at = None,
            }
            tokio::select! {
                biased;
                changed = self.needed.changed() => {
                    if changed.is_err() {
                        // The policy thread has exited, which also stops the daemon.
                        return pending().await;
                    }
                }
                () = ticks::until(self.narrow_at) => return self.select(PodScope::Node),
            }
        }
    }

    fn select(&mut self, scope: PodScope) -> PodScope {
        self.current = Some(scope);
        self.narrow_at = None;
        scope
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::PodScope::{Cluster, Node};
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_scope_widens_at_once_and_narrows_after_a_quiet_delay() {
        let needed = watch::Sender::default();
        let mut selector = ScopeSelector::new(needed.subscribe());
        let mut next = async |scope, wait| {
            needed.send_replace(scope);
            timeout(wait, selector.next()).await.ok()
        };
        let most = NARROWING_DELAY * 2 / 3;
        assert_eq!(next(None, most).await, None);
        assert_eq!(next(Some(Node), Duration::ZERO).await, Some(Node));
        assert_eq!(next(Some(Cluster), Duration::ZERO).await, Some(Cluster));
        for _ in 0..3 {
            assert_eq!(next(Some(Node), most).await, None);
            assert_eq!(next(Some(Cluster), most).await, None);
        }
        assert_eq!(next(Some(Node), most).await, None);
        assert_eq!(next(Some(Node), most).await, Some(Node));
        assert_eq!(next(Some(Node), most * 2).await, None);
    }
}
