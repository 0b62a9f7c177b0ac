//! Errors of the server, missing kinds and rights, and a restored etcd.

use std::time::Duration;

use hyper::Response;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{Custom, Pod, Recorder, events, pod};
use crate::testing::Server;
use crate::{Event, Scope};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn failing_lists_back_off_with_jitter_up_to_ten_seconds() {
    let (mut server, client) = Server::http1();
    let mut recorder = Recorder::of(client.subscribe::<Pod>());
    let mut times = Vec::new();
    for _ in 0..20 {
        server.list().await.refuse(500);
        times.push(Instant::now());
    }
    let delays: Vec<_> = times.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(delays[0] < SECOND);
    let longest = 5 * SECOND..=10 * SECOND + Duration::from_millis(2);
    assert!(
        delays[4..].iter().all(|delay| longest.contains(delay)),
        "{delays:?}"
    );
    assert!(delays[4..].iter().any(|delay| *delay != delays[4]));
    let events = recorder.events().await;
    assert_eq!(events.iter().filter(|event| *event == "overdue").count(), 1);
    assert_eq!(events.last().unwrap(), "failed Unreachable 20");
    server.list().await.items(1, &[]);
    assert_eq!(
        recorder.events().await,
        ["recovered", "listing all", "synced all 0"]
    );
}

#[tokio::test(start_paused = true)]
async fn watches_that_fail_at_once_back_off_although_lists_succeed() {
    for answer in [
        "",
        "<html>\n",
        "{\"type\":\"ERROR\",\"object\":{\"code\":410}}\n",
    ] {
        let (mut server, client) = Server::http1();
        let _recorder = Recorder::of(client.subscribe::<Pod>());
        let start = Instant::now();
        for _ in 0..10 {
            server.list().await.items(10, &[]);
            server.watch(10).await.open().send(answer);
        }
        assert!(start.elapsed() > 30 * SECOND, "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn short_watches_with_events_do_not_back_off() {
    let (mut server, client) = Server::http1();
    let _recorder = Recorder::of(client.subscribe::<Pod>());
    let start = Instant::now();
    for version in 10..20 {
        server.list().await.items(version, &[]);
        server
            .watch(version)
            .await
            .open()
            .event("ADDED", &pod("a", version + 1));
    }
    assert!(start.elapsed() < 10 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn retry_after_is_honoured_and_the_list_continues_at_its_page() {
    let (mut server, client) = Server::http1();
    let mut subscription = client.subscribe::<Pod>();
    let overloaded = || Response::builder().status(429).header("retry-after", "90");
    server.list().await.page(10, &[pod("a", 1)], "second");
    server.list().await.respond(overloaded(), "");
    assert!(server.request_within(89 * SECOND).await.is_none());
    let repeated = server.list().await;
    assert_eq!(repeated.parameter("continue").unwrap(), "second");

    repeated.refuse(410);
    let restarted = server.list().await;
    assert_eq!(restarted.parameter("continue"), None);
    restarted.respond(overloaded(), "");
    events(&mut subscription).await;
    subscription.set_scope(Scope::node("n1"));
    assert!(server.request_within(89 * SECOND).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn missing_permission_is_reported_until_the_watch_works() {
    let (mut server, client) = Server::http1();
    let mut subscription = client.subscribe::<Pod>();
    server.list().await.items(10, &[]);
    events(&mut subscription).await;
    let mut failures = Vec::new();
    for _ in 0..2 {
        server.watch(10).await.refuse(403);
        let Event::Failed(failure) = subscription.next().await else {
            panic!("no failure");
        };
        failures.push(failure);
        server.list().await.items(10, &[]);
    }
    assert_eq!(
        failures[1].error.to_string(),
        "API server: cannot watch pods: refused: grant the verb \"watch\" on \"pods\" (conf/kubernetes/base/rbac.yaml)"
    );
    assert!(failures[1].error.is_rejection());
    assert_eq!(
        (failures[1].since, failures[1].attempts),
        (failures[0].since, 2)
    );
    let _watch = server.watch(10).await.open();
    assert!(matches!(subscription.next().await, Event::Recovered));
}

#[tokio::test(start_paused = true)]
async fn an_optional_kind_is_empty_while_it_is_not_defined() {
    let (mut server, client) = Server::http1();
    let mut recorder = Recorder::of(client.subscribe::<Custom>());
    server.list().await.refuse(403);
    assert_eq!(recorder.events().await, ["failed Forbidden 1"]);
    server.list().await.refuse(404);
    assert_eq!(
        recorder.events().await,
        ["recovered", "listing all", "synced all 0"]
    );
    // Without the right to watch the definition, the kind is polled.
    server.watch(0).await.refuse(403);
    assert!(server.request_within(19 * SECOND).await.is_none());
    server.request_within(2 * SECOND).await.unwrap().refuse(404);
    let definition = server.watch(0).await;
    assert_eq!(
        definition.parameter("fieldSelector").unwrap(),
        "metadata.name=customs.example.com"
    );
    let definition = definition.open();
    assert!(server.request_within(25 * SECOND).await.is_none());
    definition.event("ADDED", &json!({}));
    server.list().await.refuse(404);
    server.list().await.items(10, &[pod("a", 1)]);
    server.list().await.items(10, &[pod("a", 1)]);
    assert_eq!(
        recorder.events().await,
        ["listing all", "set ns/a", "synced all 1"]
    );

    server.watch(10).await.refuse(404);
    server.list().await.refuse(404);
    assert_eq!(
        recorder.events().await,
        ["listing all", "remove ns/a", "synced all 0"]
    );
}

#[tokio::test(start_paused = true)]
async fn unsupported_kind_is_requested_again_only_after_an_interruption() {
    let (mut server, client) = Server::http2();
    let _ranges = Recorder::of(client.subscribe::<services::api::ApiServiceCidr>());
    server.list().await.refuse(404);
    let _pods = Recorder::of(client.subscribe::<Pod>());
    server.list().await.items(10, &[]);
    let watch = server.watch(10).await.open();
    assert!(server.request_within(200 * SECOND).await.is_none());
    drop(watch);
    server.list().await.items(10, &[]);
    let requests = [server.request().await, server.request().await];
    assert!(
        requests
            .iter()
            .any(|request| request.head.uri.path().ends_with("/servicecidrs"))
    );
}

#[tokio::test(start_paused = true)]
async fn a_restarted_server_causes_no_new_list() {
    let (mut server, client) = Server::http2();
    let mut recorder = Recorder::of(client.subscribe::<Pod>());
    server.list().await.items(10, &[]);
    let watch = server.watch(10).await.open();
    sleep(5 * SECOND).await;
    drop(watch);
    let comparison = server.list().await;
    assert_eq!(comparison.parameter("limit").unwrap(), "1");
    comparison.page(15, &[pod("a", 12)], "more");
    server.watch(10).await;
    assert_eq!(recorder.events().await, ["listing all", "synced all 0"]);
}

#[tokio::test(start_paused = true)]
async fn a_restored_etcd_makes_every_kind_list_again() {
    for last_event in [
        None,
        Some(json!({"code": 504, "message": "Too large resource version"})),
    ] {
        let (mut server, client) = Server::http2();
        let mut customs = Recorder::of(client.subscribe::<Custom>());
        server.list().await.items(10, &[]);
        let _undisturbed = server.watch(10).await.open();
        let mut pods = Recorder::of(client.subscribe::<Pod>());
        server.list().await.items(10, &[]);
        let watch = server.watch(10).await.open();
        watch.event("ADDED", &pod("lost", 90));
        sleep(5 * SECOND).await;
        if let Some(status) = &last_event {
            watch.event("ERROR", status);
        }
        drop(watch);
        server.list().await.items(50, &[]);
        for list in [server.list().await, server.list().await] {
            list.items(50, &[]);
        }
        let expected =
            ["restored", "listing all", "remove ns/lost", "synced all 0"].map(String::from);
        assert!(pods.events().await.ends_with(&expected));
        assert_eq!(
            customs.events().await[2..],
            ["restored", "listing all", "synced all 0"]
        );
        server.watch(50).await;
    }
}

#[tokio::test(start_paused = true)]
async fn objects_are_not_current_until_the_list_after_an_expired_watch_is_complete() {
    let (mut server, client) = Server::http2();
    let mut subscription = client.subscribe::<Pod>();
    let mut is_current = async || {
        events(&mut subscription).await;
        subscription.is_current()
    };
    assert!(!is_current().await);
    server.list().await.items(10, &[]);
    let watch = server.watch(10).await;
    assert!(is_current().await);

    watch.refuse(410);
    assert!(!is_current().await, "before the list is requested");
    server.list().await.refuse(500);
    assert!(!is_current().await);
    server.list().await.page(20, &[pod("a", 15)], "next");
    let rest = server.list().await;
    assert!(!is_current().await, "after the end of the failure");
    rest.items(20, &[pod("b", 16)]);
    assert!(is_current().await);
}

#[tokio::test(start_paused = true)]
async fn objects_are_not_current_until_a_broken_watch_has_resumed() {
    let (mut server, client) = Server::http2();
    let mut subscription = client.subscribe::<Pod>();
    let mut is_current = async || {
        events(&mut subscription).await;
        subscription.is_current()
    };
    server.list().await.items(10, &[]);
    let watch = server.watch(10).await.open();
    sleep(Duration::from_secs(2)).await;
    assert!(is_current().await);

    drop(watch);
    assert!(!is_current().await);
    server.list().await.items(20, &[]);
    let _watch = server.watch(10).await.open();
    assert!(!is_current().await, "the missed changes may still come");
    sleep(Duration::from_secs(2)).await;
    assert!(is_current().await);
}
