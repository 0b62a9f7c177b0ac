//! Reports problems with Services and ClusterNetworkPolicies to their owners as Kubernetes Events.
//!
//! An Event's name is derived from its content and the current half hour, so nodes that report the
//! same problem create only one Event.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use jiff::Timestamp;
use k8s_client::{Client, ObjectEvent};
use node_api::Severity;
use services::{Key, namespace_of};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{debug, warn};

/// The time after which an Event is sent again. The API server deletes Events after an hour.
const REMINDER_INTERVAL: Duration = Duration::from_secs(30 * 60);
/// The time between two Events.
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(10);

/// An ongoing problem with an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Notice {
    /// See [`ObjectEvent::object`].
    pub object: Key,
    pub uid: Box<str>,
    pub reason: &'static str,
    /// The cause and the remedy.
    pub message: String,
}

/// Sends an Event for each notice, and repeats it while the notice stays. Namespaces take turns.
pub async fn run(client: Client, mut notices: watch::Receiver<BTreeSet<Notice>>) -> Infallible {
    // The object of the last attempt.
    let mut previous = Key::default();
    loop {
        // Within one interval, each notice is sent once, and only the first failure is a warning.
        let remind_at = Instant::now() + REMINDER_INTERVAL;
        let mut sent = BTreeSet::new();
        let mut has_warned = false;
        while Instant::now() < remind_at {
            let next = {
                let current = notices.borrow_and_update();
                // A problem that ends and returns gets another Event.
                sent.retain(|notice| current.contains(notice));
                next_notice(&current, &sent, &previous)
            };
            let Some(notice) = next else {
                // Look again after a change, a timeout or a closed channel alike.
                let _ = timeout_at(remind_at, notices.changed()).await;
                sleep(PAUSE).await;
                continue;
            };
            previous = notice.object.clone();
            let outcome = client.record(event(&notice)).await;
            if let Err(error) = outcome {
                if has_warned {
                    debug!("cannot record an Event for {previous}: {error}");
                } else {
                    warn!("cannot record an Event for {previous}: {error}");
                    has_warned = true;
                }
                // An Event that the server has rejected is not tried again in this interval.
                if !error.is_rejection() {
                    sleep(PAUSE_AFTER_FAILURE).await;
                    continue;
                }
            }
            sent.insert(notice);
            sleep(PAUSE).await;
        }
    }
}

/// Picks the first unsent notice from the namespace after `previous`'s, wrapping around at the end.
fn next_notice(
    current: &BTreeSet<Notice>,
    sent: &BTreeSet<Notice>,
    previous: &str,
) -> Option<Notice> {
    let next = current.difference(sent).min_by_key(|notice| {
        let namespace = namespace_of(&notice.object);
        let has_had_its_turn = namespace <= namespace_of(previous);
        (has_had_its_turn, namespace)
    });
    next.cloned()
}

/// The Event for a notice. Its id is the same on all nodes within one [`REMINDER_INTERVAL`] of the
/// wall clock.
fn event(notice: &Notice) -> ObjectEvent<'_> {
    let period = Timestamp::now().as_second().unsigned_abs() / REMINDER_INTERVAL.as_secs();
    ObjectEvent {
        object: &notice.object,
        uid: &notice.uid,
        id: BuildHasherDefault::<DefaultHasher>::default().hash_one((notice, period)),
        severity: Severity::Warning,
        reason: notice.reason,
        message: &notice.message,
        component: "heddle",
    }
}

#[cfg(test)]
mod tests {
    use k8s_client::testing::Server;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn events_alternate_between_namespaces_and_repeat_while_a_problem_lasts() {
        let (mut server, client) = Server::http2();
        let notice = |service: &str| Notice {
            object: service.into(),
            uid: "u".into(),
            reason: "NotServed",
            message: String::new(),
        };
        let (_sender, notices) = watch::channel(["a/1", "a/2", "b/1"].map(notice).into());
        tokio::spawn(run(client, notices));
        for (namespace, status) in [("a", 409), ("b", 500), ("a", 403), ("b", 201)] {
            let request = server.request().await;
            assert_eq!(
                request.head.uri.path(),
                format!("/api/v1/namespaces/{namespace}/events")
            );
            request.refuse(status);
        }
        assert!(server.request_within(REMINDER_INTERVAL / 2).await.is_none());
        assert!(server.request_within(REMINDER_INTERVAL).await.is_some());
    }
}
