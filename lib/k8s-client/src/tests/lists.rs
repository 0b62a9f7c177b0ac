//! Lists, watches and scopes while the server works.

use std::io::Write;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::Response;
use serde_json::json;
use tokio::time::sleep;

use super::{Pod, PodByUid, Recorder, events, pod};
use crate::testing::Server;
use crate::{Event, Scope};

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn pages_and_events_reach_the_subscriber() {
    let (mut server, client) = Server::http2();
    let mut by_name = Recorder::of(client.subscribe::<Pod>());
    let first = server.list().await;
    assert!(
        first.head.headers["user-agent"]
            .as_bytes()
            .starts_with(b"heddle/")
    );
    first.page(10, &[pod("a", 7)], "next/+=");
    let second = server.list().await;
    assert_eq!(second.parameter("continue").unwrap(), "next/+=");
    second.items(10, &[pod("b", 3)]);
    let watch = server.watch(10).await.open();
    let line = format!(
        "{}\n\n",
        json!({"type": "MODIFIED", "object": pod("a", 11)})
    );
    watch.send(line[..20].to_owned());
    watch.send(line[20..].to_owned());
    watch.event("DELETED", &pod("b", 12));
    assert_eq!(
        by_name.events().await,
        [
            "listing all",
            "set ns/a",
            "set ns/b",
            "synced all 7",
            "set ns/a 11",
            "remove ns/b 12"
        ]
    );
    assert!(server.request_within(MINUTE).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_new_list_removes_what_is_gone() {
    let (mut server, client) = Server::http1();
    let mut recorder = Recorder::of(client.subscribe::<Pod>());
    server.list().await.items(10, &[pod("a", 1), pod("b", 2)]);
    let watch = server.watch(10).await.open();
    assert_eq!(recorder.events().await[3..], ["synced all 2"]);
    watch.event("ERROR", &json!({"code": 410}));
    server.list().await.items(20, &[pod("b", 2)]);
    assert_eq!(
        recorder.events().await,
        ["listing all", "set ns/b", "remove ns/a", "synced all 2"]
    );
}

#[tokio::test(start_paused = true)]
async fn an_invalid_object_keeps_its_previous_version_and_stops_nothing() {
    let (mut server, client) = Server::http1();
    let mut subscription = client.subscribe::<Pod>();
    server.list().await.items(5, &[pod("a", 1)]);
    let watch = server.watch(5).await.open();
    events(&mut subscription).await;
    watch.event("ERROR", &json!({"code": 410}));
    let mut invalid = pod("a", 1);
    invalid["size"] = "large".into();
    server
        .list()
        .await
        .items(10, &[invalid.clone(), json!({"metadata": 5}), json!(null)]);
    assert_eq!(
        events(&mut subscription).await,
        ["listing all", "synced all 1"]
    );
    let watch = server.watch(10).await.open();
    watch.event("MODIFIED", &invalid);
    watch.event("MODIFIED", &pod("a", 12));
    assert!(matches!(
        subscription.next().await,
        Event::Set {
            object: Pod { size: 12 },
            ..
        }
    ));
}

#[tokio::test(start_paused = true)]
async fn the_watch_follows_the_scope_of_its_subscriber() {
    let (mut server, client) = Server::http2();
    let mut own = client.subscribe_unscoped::<Pod>();
    assert!(server.request_within(MINUTE).await.is_none());
    assert_eq!(events(&mut own).await, ["overdue"]);

    own.set_scope(Scope::node("n1"));
    let list = server.list().await;
    assert_eq!(list.parameter("fieldSelector").unwrap(), "spec.nodeName=n1");
    list.items(10, &[pod("a", 1)]);
    let watch = server.watch(10).await;
    assert_eq!(
        watch.parameter("fieldSelector").unwrap(),
        "spec.nodeName=n1"
    );
    let _watch = watch.open();
    assert_eq!(events(&mut own).await[2], "synced spec.nodeName=n1 1");
    own.set_scope(Scope::node("n1"));
    assert!(server.request_within(MINUTE).await.is_none());

    own.set_scope(Scope::All);
    let list = server.list().await;
    assert_eq!(list.parameter("fieldSelector"), None);
    list.items(11, &[pod("a", 1), pod("remote", 2)]);
    let _watch = server.watch(11).await.open();
    assert_eq!(
        events(&mut own).await[2..],
        ["set ns/remote", "synced all 2"]
    );

    own.set_scope(Scope::node("n1"));
    server.list().await.items(12, &[pod("a", 1)]);
    assert_eq!(
        events(&mut own).await,
        [
            "listing spec.nodeName=n1",
            "set ns/a",
            "remove ns/remote",
            "synced spec.nodeName=n1 1"
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_that_does_not_read_delays_no_other() {
    let (mut server, client) = Server::http2();
    let _stalled = client.subscribe::<Pod>();
    let pods: Vec<_> = (0..200).map(|number| pod(&number.to_string(), 1)).collect();
    server.list().await.items(10, &pods);
    let mut other = Recorder::of(client.subscribe::<PodByUid>());
    server.list().await.items(10, &pods);
    assert_eq!(other.events().await[200..], ["set uid-199", "synced all 1"]);
}

#[tokio::test(start_paused = true)]
async fn a_long_list_is_streamed_if_the_server_compresses_and_completes_the_stream() {
    let line =
        |kind, object| gzip(format!("{}\n", json!({"type": kind, "object": object})).as_bytes());
    let end = json!({"metadata": {"resourceVersion": "12", "annotations": {"k8s.io/initial-events-end": "true"}}});
    let stream = [line("ADDED", pod("b", 11)), line("BOOKMARK", end)];
    for (encoding, lines, is_used) in [
        ("gzip", 2, true),
        ("gzip", 1, false),
        ("identity", 2, false),
    ] {
        let (mut server, client) = Server::http2();
        let mut recorder = Recorder::of(client.subscribe::<Pod>());
        server.list().await.first_of(10, &pod("a", 1), 1000);
        let request = server.watch(10).await;
        assert_eq!(request.parameter("sendInitialEvents").unwrap(), "true");
        request.respond(
            Response::builder().header("content-encoding", encoding),
            stream[..lines].concat(),
        );
        if is_used {
            assert_eq!(
                recorder.events().await,
                ["listing all", "set ns/b", "synced all 11"]
            );
            server.watch(12).await;
        } else {
            server.list().await.items(10, &[]);
            assert_eq!(recorder.events().await.last().unwrap(), "synced all 1");
            server.watch(10).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_list_is_finished_after_its_token_has_expired() {
    let (mut server, client) = Server::http2();
    let mut recorder = Recorder::of(client.subscribe::<Pod>());
    server.list().await.page(10, &[pod("a", 1)], "old");
    let status = json!({"code": 410, "metadata": {"continue": "new"}});
    server
        .list()
        .await
        .respond(Response::builder().status(410), status.to_string());
    let rest = server.list().await;
    assert_eq!(rest.parameter("continue").unwrap(), "new");
    rest.items(90, &[pod("b", 80)]);
    let _watch = server.watch(10).await;
    assert_eq!(
        recorder.events().await,
        ["listing all", "set ns/a", "set ns/b", "synced all 80"]
    );
}

#[tokio::test(start_paused = true)]
async fn long_lists_after_an_expired_watch_are_spread_in_time() {
    let pods: Vec<_> = (0..10_000)
        .map(|number| pod(&number.to_string(), 1))
        .collect();
    // The back-off alone ends within a second. Each round ends as early with a probability of a
    // tenth.
    for _ in 0..12 {
        let (mut server, client) = Server::http2();
        let _recorder = Recorder::of(client.subscribe::<Pod>());
        server.list().await.items(10, &pods);
        server.watch(10).await.refuse(410);
        if server
            .request_within(Duration::from_secs(1))
            .await
            .is_none()
        {
            assert!(
                server
                    .request_within(Duration::from_secs(4))
                    .await
                    .is_some()
            );
            return;
        }
    }
    panic!("each list came at once");
}

#[tokio::test(start_paused = true)]
async fn the_next_page_waits_for_the_subscriber_which_yields_to_other_tasks() {
    let (mut server, client) = Server::http2();
    let mut subscription = client.subscribe::<Pod>();
    let pods: Vec<_> = (0..200).map(|number| pod(&number.to_string(), 1)).collect();
    server.list().await.page(10, &pods, "next");
    assert!(
        server
            .request_within(Duration::from_secs(1))
            .await
            .is_none()
    );
    let other_task = tokio::spawn(async {});
    for _ in 0..50 {
        subscription.next().await;
    }
    assert!(other_task.is_finished());
    assert_eq!(events(&mut subscription).await.len(), 151);
    server.list().await;
}

#[tokio::test(start_paused = true)]
async fn a_watch_resumes_from_the_last_bookmark() {
    let (mut server, client) = Server::http2();
    let mut recorder = Recorder::of(client.subscribe::<Pod>());
    server.list().await.items(10, &[]);
    let request = server.watch(10).await;
    let seconds: u64 = request
        .parameter("timeoutSeconds")
        .unwrap()
        .parse()
        .unwrap();
    assert!(seconds >= 300);
    let watch = request.open();
    watch.event("BOOKMARK", &json!({"metadata": {"resourceVersion": "50"}}));
    sleep(Duration::from_secs(seconds)).await;
    drop(watch);
    assert_eq!(server.watch(50).await.connection, 0);
    assert_eq!(recorder.events().await, ["listing all", "synced all 0"]);
}

fn gzip(data: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(data).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test(start_paused = true)]
async fn lists_are_compressed_and_their_size_is_bounded() {
    let (mut server, client) = Server::http1();
    let compressed = || Response::builder().header("content-encoding", "gzip");
    // Error responses have the lowest limit, and the same code enforces it.
    let status = json!({"message": "a".repeat(100_000)}).to_string();
    let action = crate::error::Action {
        verb: "list",
        resource: "pods",
    };
    let mut failures = client.subscribe::<Pod>();
    server
        .list()
        .await
        .respond(compressed().status(500), gzip(status.as_bytes()));
    let Event::Failed(failure) = failures.next().await else {
        panic!("no failure");
    };
    assert_eq!(
        failure.error,
        action.unreachable("status 500 Internal Server Error")
    );

    let mut recorder = Recorder::of(failures);
    let list = server.list().await;
    assert_eq!(list.head.headers["accept-encoding"], "gzip");
    let page = json!({"metadata": {"resourceVersion": "10"}, "items": [pod("a", 1)]});
    list.respond(compressed(), gzip(page.to_string().as_bytes()));
    assert_eq!(recorder.events().await.last().unwrap(), "synced all 1");
}
