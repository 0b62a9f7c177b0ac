#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};

use super::*;
use crate::service::{FINALIZER, RECORD};

fn config() -> LoadBalancer {
    toml::from_str("pools = [{name = 'lan', addresses = ['192.0.2.1/32']}]").unwrap()
}

/// Reports a LoadBalancer without an address. The first names in the alphabet count as the oldest.
fn set(leader: &mut Leader, key: &str, version: &str) {
    let object = json!({"metadata": {"resourceVersion": version}, "spec": {"type": "LoadBalancer", "ipFamilies": ["IPv4"]}});
    report(leader, key, object);
}

fn report(leader: &mut Leader, key: &str, object: Value) {
    let object = serde_json::from_value(object).unwrap();
    leader.apply_service(Event::Set {
        key: key.into(),
        object,
        version: None,
    });
}

/// The Services that get an address, and those that get a warning.
fn send_all(leader: &mut Leader) -> Vec<String> {
    leader.plan(&config());
    let describe = |Write { decision, .. }| {
        format!(
            "{} {}",
            if decision.change.is_some() {
                "assign"
            } else {
                "warn"
            },
            decision.key
        )
    };
    std::iter::from_fn(|| leader.begin_next_write())
        .map(describe)
        .collect()
}

#[tokio::test(start_paused = true)]
async fn address_is_reserved_until_the_watch_shows_the_outcome() {
    let mut leader = Leader::new();
    set(&mut leader, "b", "1");
    assert_eq!(send_all(&mut leader), ["assign b"]);
    set(&mut leader, "a", "2");
    // A new list repeats the version.
    set(&mut leader, "b", "1");
    assert_eq!(send_all(&mut leader), ["warn a"]);
    set(&mut leader, "b", "3");
    assert_eq!(send_all(&mut leader), ["assign a", "warn b"]);
}

#[tokio::test(start_paused = true)]
async fn warning_is_repeated_before_its_event_expires() {
    let mut leader = Leader::new();
    set(&mut leader, "a", "1");
    set(&mut leader, "b", "2");
    assert_eq!(send_all(&mut leader), ["assign a", "warn b"]);
    set(&mut leader, "b", "3");
    assert!(send_all(&mut leader).is_empty());
    sleep(REMINDER_INTERVAL).await;
    assert_eq!(send_all(&mut leader), ["warn b"]);
}

#[tokio::test(start_paused = true)]
async fn service_that_breaks_the_terms_of_sharing_yields_even_if_it_is_older() {
    let mut leader = Leader::new();
    for (key, version, port) in [("a", "1", 80), ("b", "2", 443), ("a", "3", 443)] {
        let annotations = json!({"metallb.io/allow-shared-ip": "web", RECORD: "192.0.2.1"});
        let object = json!({
            "metadata": {"resourceVersion": version, "annotations": annotations, "finalizers": [FINALIZER]},
            "spec": {"type": "LoadBalancer", "ipFamilies": ["IPv4"], "ports": [{"port": port}]},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}},
        });
        report(&mut leader, key, object);
    }
    leader.plan(&config());
    let Decision { key, change, .. } = leader.begin_next_write().unwrap().decision;
    assert_eq!((&*key, change), ("a", Some(Change::Release)));
    assert!(leader.begin_next_write().is_none());
}
