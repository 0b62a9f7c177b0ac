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

/// Reports the next version of a Service that has our annotation, with or without its address.
fn set_recorded(leader: &mut Leader, uid: &str, kind: &str, ingress: &Value) {
    let known = leader.services.get("web");
    let version = known.map_or(0, |tracked| tracked.service.version.parse().unwrap()) + 1_u32;
    let object = json!({
        "metadata": {
            "uid": uid, "resourceVersion": version.to_string(),
            "annotations": {RECORD: "192.0.2.1"}, "finalizers": [FINALIZER],
        },
        "spec": {"type": kind, "ipFamilies": ["IPv4"]},
        "status": {"loadBalancer": {"ingress": ingress}},
    });
    report(leader, "web", object);
}

fn next_decision(leader: &mut Leader) -> Option<Decision> {
    leader.plan(&config());
    leader.begin_next_write().map(|write| write.decision)
}

/// The Service has its address, and then another controller empties the status.
fn empty_status(leader: &mut Leader) -> Option<Decision> {
    set_recorded(leader, "1", "LoadBalancer", &json!([{"ip": "192.0.2.1"}]));
    assert_eq!(next_decision(leader), None);
    set_recorded(leader, "1", "LoadBalancer", &Value::Null);
    next_decision(leader)
}

#[tokio::test(start_paused = true)]
async fn status_that_is_emptied_repeatedly_gets_one_warning_and_few_writes() {
    let mut leader = Leader::new();
    let restore = Some(Change::Restore(vec!["192.0.2.1".parse().unwrap()]));
    for round in 0..restore_limit::BURST {
        let decision = empty_status(&mut leader).unwrap();
        assert_eq!(decision.change, restore);
        assert_eq!(decision.problem.is_some(), round == 0);
    }
    assert_eq!(empty_status(&mut leader), None);
    assert_eq!(leader.plan_at, Instant::now() + restore_limit::INTERVAL);
    // The address stays reserved during the wait.
    set(&mut leader, "a", "1");
    assert_eq!(send_all(&mut leader), ["warn a"]);
    leader.remove_service(&"a".into());
    sleep(restore_limit::INTERVAL).await;
    assert_eq!(next_decision(&mut leader).unwrap().change, restore);

    sleep(REMINDER_INTERVAL).await;
    let decision = empty_status(&mut leader).unwrap();
    assert_eq!(decision.problem, Some(AllocationProblem::Emptied));
}

#[tokio::test(start_paused = true)]
async fn recreated_service_and_changed_type_are_no_conflict() {
    for versions in [
        &[("2", "LoadBalancer")][..],
        &[("1", "ClusterIP"), ("1", "LoadBalancer")],
    ] {
        let mut leader = Leader::new();
        set_recorded(
            &mut leader,
            "1",
            "LoadBalancer",
            &json!([{"ip": "192.0.2.1"}]),
        );
        for (uid, kind) in versions {
            set_recorded(&mut leader, uid, kind, &Value::Null);
        }
        let decision = next_decision(&mut leader).unwrap();
        assert!(matches!(decision.change, Some(Change::Assign(_))));
        assert_eq!(decision.problem, None);
    }
}
