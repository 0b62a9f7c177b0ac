//! Waits for a kind that the server does not have.
//!
//! A custom kind appears with its CustomResourceDefinition, which is watched. A kind of a newer
//! Kubernetes appears with an upgrade, so it is requested again whenever another reflector has
//! reconnected.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::Reflector;
use crate::error::Action;
use crate::kind::Presence;
use crate::{ApiError, Backoff, ErrorKind, Scope};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
/// The minimum time between two watches of a definition. If we lack permission to watch it, we poll
/// the kind itself at this interval.
const RETRY_INTERVAL: Duration = Duration::from_secs(20);
/// How many times to request the kind after its definition changes. The server needs a moment
/// before it serves a new kind.
const ATTEMPTS: usize = 6;

impl Reflector {
    /// Whether an error means that this kind is optional and the server doesn't have it.
    pub(super) fn is_absent(&self, error: &ApiError) -> bool {
        self.kind.presence != Presence::Always && error.kind == ErrorKind::NotFound
    }

    /// Returns when the server may have the kind.
    pub(super) async fn wait_for_kind(&self, scope: &Scope) {
        let Presence::ByDefinition(name) = self.kind.presence else {
            // The wait cannot fail: `self` keeps the sender alive.
            let _ = self.signals.reconnected.subscribe().changed().await;
            return;
        };
        loop {
            let retry_at = Instant::now() + RETRY_INTERVAL;
            match self.watch_definition(name, scope).await {
                Ok(true) => return,
                Ok(false) => sleep_until(retry_at).await,
                Err(error) => {
                    tracing::debug!(%error, "polling for {} instead of watching its definition", self.kind.plural());
                    sleep_until(retry_at).await;
                    let is_still_absent = self.is_still_absent(scope).await;
                    if !is_still_absent {
                        return;
                    }
                }
            }
        }
    }

    /// Watches the CustomResourceDefinition `name`, and returns whether the kind has appeared
    /// before the end of the watch. The first event is the definition, if that exists.
    async fn watch_definition(&self, name: &str, scope: &Scope) -> Result<bool, ApiError> {
        let action = Action {
            verb: "watch",
            resource: "customresourcedefinitions",
        };
        let duration = self.watch_duration();
        let seconds = duration.as_secs();
        let target = format!(
            "{DEFINITIONS}?watch=true&resourceVersion=0&timeoutSeconds={seconds}&fieldSelector=metadata.name%3D{name}"
        );
        let mut lines = self.transport.watch(action, &target, duration).await?;
        // Any event is a reason to ask for the kind. However the watch ends, the caller opens the
        // next one.
        while lines.next().await.is_ok() {
            let mut backoff = Backoff::default();
            for _ in 0..ATTEMPTS {
                if !self.is_still_absent(scope).await {
                    return Ok(true);
                }
                sleep_until(Instant::now() + backoff.advance()).await;
            }
        }
        Ok(false)
    }

    /// Asks the server for one object. Any error other than "not found" counts as present, so that
    /// the next list reports the error.
    async fn is_still_absent(&self, scope: &Scope) -> bool {
        self.fetch_page(scope, 1, None)
            .await
            .is_err_and(|error| self.is_absent(&error))
    }
}
