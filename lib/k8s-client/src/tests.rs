//! Tests of the client against a scripted server, with a paused clock.

mod credentials;
mod dialling;
mod failover;
mod failures;
mod journals;
mod lists;
mod silence;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{Event, Kind, Resource, Scope, Subscription};

#[derive(Debug, Serialize, Deserialize)]
struct Pod {
    size: u32,
}

impl Resource for Pod {
    const KIND: Kind = Kind::new("/api/v1/pods");
}

/// Another model of the same kind.
#[derive(Debug, Deserialize)]
struct PodByUid {}

impl Resource for PodByUid {
    const KIND: Kind = Pod::KIND.identified_by(super::Identity::Uid);
}

#[derive(Debug, Serialize, Deserialize)]
struct Custom {}

impl Resource for Custom {
    const KIND: Kind = Kind::new("/apis/example.com/v1/customs").defined_by("customs.example.com");
}

fn pod(name: &str, version: u64) -> Value {
    let metadata = json!({
        "namespace": "ns", "name": name, "uid": format!("uid-{name}"), "resourceVersion": version.to_string(),
    });
    json!({"kind": "Pod", "metadata": metadata, "size": version})
}

/// Reads a subscription continuously, as a feature does.
struct Recorder(mpsc::UnboundedReceiver<String>);

impl Recorder {
    fn of<T: Resource>(mut subscription: Subscription<T>) -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        tokio::spawn(
            async move { while sender.send(describe(&subscription.next().await)).is_ok() {} },
        );
        Self(receiver)
    }

    /// The events since the last call.
    async fn events(&mut self) -> Vec<String> {
        let mut events = Vec::new();
        while let Ok(Some(event)) = timeout(Duration::from_millis(1), self.0.recv()).await {
            events.push(event);
        }
        events
    }
}

/// The events that a subscription has ready.
async fn events<T: Resource>(subscription: &mut Subscription<T>) -> Vec<String> {
    let mut events = Vec::new();
    while let Ok(event) = timeout(Duration::from_millis(1), subscription.next()).await {
        events.push(describe(&event));
    }
    events
}

fn describe<T>(event: &Event<T>) -> String {
    let name = |scope: &Scope| match scope {
        Scope::All => "all".to_owned(),
        Scope::Fields(selector) => selector.to_string(),
    };
    let at = |version: &Option<u64>| {
        version
            .map(|version| format!(" {version}"))
            .unwrap_or_default()
    };
    match event {
        Event::Listing { scope } => format!("listing {}", name(scope)),
        Event::Set { key, version, .. } => format!("set {key}{}", at(version)),
        Event::Remove { key, version } => format!("remove {key}{}", at(version)),
        Event::Synced { scope, version } => format!("synced {} {version}", name(scope)),
        Event::Failed(failure) => format!("failed {:?} {}", failure.error.kind, failure.attempts),
        Event::Recovered => "recovered".into(),
        Event::Stored { scope } => format!("stored {}", name(scope)),
        Event::Overdue => "overdue".into(),
        Event::Restored => "restored".into(),
    }
}
