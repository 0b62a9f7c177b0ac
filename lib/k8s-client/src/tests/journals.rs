//! The copy on disk: what is written, and how it serves a restart.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;
use tempfile::TempDir;
use tokio::time::sleep;

use super::{Custom, Pod, Recorder, pod};
use crate::journal::Snapshot;
use crate::testing::{OpenBody, Server};
use crate::{Client, Scope, stored_objects};

const PODS: usize = 30;

fn start(path: &Path) -> (Server, Client, Recorder) {
    let (server, client) = Server::http2();
    let mut subscription = client.subscribe_stored::<Pod>(path);
    subscription.set_scope(Scope::All);
    (server, client, Recorder::of(subscription))
}

/// A process that has stored the pods `0` to `29` at version 10.
struct FirstRun {
    path: PathBuf,
    client: Client,
    recorder: Recorder,
    watch: OpenBody,
    _directory: TempDir,
}

impl FirstRun {
    async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state/pods");
        let (mut server, client, recorder) = start(&path);
        let pods: Vec<_> = (0..PODS)
            .map(|number| pod(&number.to_string(), 1))
            .collect();
        server.list().await.items(10, &pods);
        let watch = server.watch(10).await.open();
        let mut run = Self {
            path,
            client,
            recorder,
            watch,
            _directory: directory,
        };
        run.flush().await;
        run
    }

    async fn flush(&mut self) -> String {
        self.recorder.events().await;
        self.client.flush().await;
        fs::read_to_string(&self.path).unwrap_or_default()
    }

    fn sizes(&self) -> Vec<u32> {
        stored_objects::<Pod>(&self.path)
            .unwrap()
            .map(|(_, pod)| pod.size)
            .collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_gets_only_the_changes_and_is_synced_after_them() {
    let run = FirstRun::new().await;
    let (mut server, _client, mut recorder) = start(&run.path);
    server.list().await.first_of(20, &pod("1", 1), PODS - 1);
    server
        .watch(10)
        .await
        .open()
        .event("DELETED", &pod("0", 12));
    let quiet = server.watch(12).await.open();
    assert_eq!(recorder.events().await, [""; 0]);
    drop(quiet);
    let _watch = server.watch(12).await;
    assert_eq!(
        recorder.events().await[PODS..],
        ["set ns/9", "remove ns/0 12", "synced all 1"]
    );
}

#[tokio::test(start_paused = true)]
async fn mismatched_journal_or_expired_version_causes_a_list() {
    for (version, count, is_expired) in [(9, PODS, false), (10, PODS + 1, false), (20, PODS, true)]
    {
        let run = FirstRun::new().await;
        let (mut server, client, mut recorder) = start(&run.path);
        server.list().await.first_of(version, &pod("0", 1), count);
        if is_expired {
            server
                .watch(10)
                .await
                .open()
                .event("ERROR", &json!({"code": 410}));
        }
        server.list().await.items(version, &[pod("0", 7)]);
        assert_eq!(
            recorder.events().await,
            ["listing all", "set ns/0", "synced all 7"]
        );
        client.flush().await;
        assert_eq!(run.sizes(), [7]);
    }
}

#[tokio::test(start_paused = true)]
async fn journal_is_replayed_while_the_first_list_is_late() {
    let run = FirstRun::new().await;
    let (mut server, _client, mut recorder) = start(&run.path);
    server.list().await.refuse(500);
    server.list().await.page(20, &[pod("0", 15)], "next");
    let rest = server.list().await;
    recorder.events().await;
    sleep(Duration::from_secs(4)).await;
    let events = recorder.events().await;
    assert!(!events.contains(&"set ns/0".into()));
    assert_eq!(events[PODS - 1..], ["stored all"]);
    assert_eq!(
        run.sizes(),
        [1; PODS],
        "an incomplete list has no checkpoint"
    );
    rest.items(20, &[]);
    assert_eq!(
        recorder.events().await[PODS - 2..],
        ["remove ns/9", "synced all 15"]
    );
}

#[tokio::test(start_paused = true)]
async fn only_changed_models_are_appended_and_the_file_stays_bounded() {
    let mut run = FirstRun::new().await;
    let before = run.flush().await;
    let mut unchanged = pod("0", 11);
    unchanged["size"] = 1.into();
    run.watch.event("MODIFIED", &unchanged);
    run.watch.event("MODIFIED", &pod("1", 12));
    let after = run.flush().await;
    let added: Vec<_> = after.strip_prefix(&before).unwrap().lines().collect();
    assert_eq!((added[0], added.len()), (r#"["ns/1",12,{"size":12}]"#, 2));
    for version in 13..60 {
        run.watch
            .event("MODIFIED", &pod(&"x".repeat(5000), version));
        assert!(run.flush().await.len() < 90_000);
    }
    assert_eq!(run.sizes()[PODS..], [59]);
}

#[tokio::test(start_paused = true)]
async fn truncated_journal_yields_the_objects_of_a_checkpoint() {
    let mut run = FirstRun::new().await;
    let first = run.flush().await.len();
    run.watch.event("DELETED", &pod("0", 11));
    run.watch.event("DELETED", &pod("1", 12));
    let text = run.flush().await;
    for length in 0..=text.len() {
        let snapshot = Snapshot::decode(&text[..length].to_owned().into());
        let expected = if length == text.len() {
            Some((12, PODS - 2))
        } else {
            (length >= first).then_some((10, PODS))
        };
        assert_eq!(
            snapshot.map(|it| (it.checkpoint.version, it.objects.len())),
            expected
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_write_is_repeated() {
    let mut run = FirstRun::new().await;
    let aside = run.path.with_extension("aside");
    fs::rename(&run.path, &aside).unwrap();
    run.watch.event("MODIFIED", &pod("0", 11));
    assert_eq!(
        run.flush().await,
        "",
        "the changes alone would pass for all objects"
    );
    // The write that the change has scheduled fails too.
    sleep(Duration::from_secs(20)).await;
    fs::rename(&aside, &run.path).unwrap();
    sleep(Duration::from_secs(90)).await;
    assert_eq!(run.sizes()[..2], [11, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_forbidden_custom_kind_is_stored_as_empty() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("customs");
    let (mut server, client) = Server::http2();
    let mut subscription = client.subscribe_stored::<Custom>(&path);
    subscription.set_scope(Scope::All);
    server.list().await.refuse(403);
    subscription.next().await;
    client.flush().await;
    assert_eq!(stored_objects::<Custom>(&path).unwrap().count(), 0);
}
