//! Tells the owners of Services and ClusterNetworkPolicies about their problems, by Kubernetes Events.
//!
//! The name of an Event follows from its content and the half hour, so the nodes that report the same problem create only one.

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
use tracing::warn;

/// The API server deletes Events after an hour.
const REMINDER_INTERVAL: Duration = Duration::from_secs(30 * 60);
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(10);

/// A current problem of an object.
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
    let mut previous = Key::default();
    loop {
        let (mut sent, mut has_warned) = (BTreeSet::new(), false);
        let remind_at = Instant::now() + REMINDER_INTERVAL;
        while Instant::now() < remind_at {
            let Some(notice) = next(&notices.borrow_and_update(), &mut sent, &previous) else {
                let _ = timeout_at(remind_at, notices.changed()).await;
                sleep(PAUSE).await;
                continue;
            };
            previous = notice.object.clone();
            let error = client.record(event(&notice)).await.err();
            if let Some(error) = &error
                && !std::mem::replace(&mut has_warned, true)
            {
                warn!("Event for {previous}: {error}");
            }
            if error.is_some_and(|error| !error.is_rejection()) {
                sleep(PAUSE_AFTER_FAILURE).await;
            } else {
                sent.insert(notice);
                sleep(PAUSE).await;
            }
        }
    }
}

fn next(current: &BTreeSet<Notice>, sent: &mut BTreeSet<Notice>, previous: &str) -> Option<Notice> {
    sent.retain(|notice| current.contains(notice));
    let next = current.difference(sent).min_by_key(|notice| {
        let namespace = namespace_of(&notice.object);
        (namespace <= namespace_of(previous), namespace)
    });
    next.cloned()
}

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
    async fn namespaces_take_turns_and_lasting_problems_are_repeated() {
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
