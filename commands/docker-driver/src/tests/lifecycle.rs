//! Starts, disconnections, and the calls and events that the driver misses.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::{fs, thread};

use cni::admission::Admission;
use node_api::state_files::{DOCKER_ADDRESSES, DOCKER_NETWORKS};
use serde::Deserialize;
use serde_json::json;
use tempfile::TempDir;

use super::fake_docker::{FakeDocker, NetworkOptions, until};
use super::fake_host::HostState;
use crate::error::Error;

async fn with_shop() -> FakeDocker {
    let docker = FakeDocker::new();
    docker
        .create_network("shop", NetworkOptions::default())
        .await;
    docker
}

fn has_name(host: &HostState, name: &str) -> bool {
    let mut endpoints = host.files.values();
    endpoints.any(|endpoint| endpoint.name() == Some(name))
}

#[tokio::test]
async fn failed_writes_are_repeated_without_a_further_call() {
    let mut docker = FakeDocker::new();
    let paths = [DOCKER_ADDRESSES, DOCKER_NETWORKS].map(|file| file.path(docker.state_dir()));
    // Not even root can replace a directory by a file.
    for path in &paths {
        fs::create_dir(path).unwrap();
    }
    docker
        .create_network("shop", NetworkOptions::default())
        .await;
    docker.start("app", "shop").await;
    for path in &paths {
        fs::remove_dir(path).unwrap();
    }

    let handler = docker.handler.clone().unwrap();
    tokio::spawn(async move { handler.repeat_failed_writes().await });
    until("both files", || paths.iter().all(|path| path.is_file())).await;
}

/// Acts as the daemon for one request, and returns it.
fn serve_admission(listener: &UnixListener) -> Admission {
    let (mut stream, _) = listener.accept().unwrap();
    let mut reader = BufReader::new(&stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let length = reader.read_line(&mut head).unwrap();
        assert!(
            length > 0,
            "the driver has closed the connection without a request"
        );
    }
    assert!(head.starts_with("POST /networks "), "{head}");
    let admission =
        Admission::deserialize(&mut serde_json::Deserializer::from_reader(reader)).unwrap();
    stream
        .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
        .unwrap();
    admission
}

#[tokio::test]
async fn disconnection_sends_the_remaining_network_to_the_daemon_and_gets_its_response() {
    let mut docker = with_shop().await;
    let kept = docker.start("app", "heddle").await;
    docker.start("app", "shop").await;
    let directory = TempDir::new().unwrap();
    let socket = directory.path().join("daemon.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let daemon = thread::spawn(move || serve_admission(&listener));
    docker.host.state().daemon_socket = Some(socket);

    docker.disconnect("app", "shop").await;
    assert_eq!(docker.host.state().awaited_rules, 1);
    let admission = daemon.join().unwrap();
    assert_eq!(admission.addresses, kept);
    assert!(admission.networks.are_default());
}

#[tokio::test]
async fn disconnection_while_the_driver_is_stopped_takes_effect_at_its_start() {
    let mut docker = with_shop().await;
    let kept = docker.start("app", "heddle").await;
    docker.start("app", "shop").await;
    docker.stop_driver();
    docker.disconnect("app", "shop").await;
    assert_eq!(docker.host.state().added.len(), 1);

    docker.start_driver();
    docker.start_upkeep().await;
    docker
        .wait_for("the rules", |host| host.awaited_rules == 1)
        .await;
    let host = docker.host.state();
    assert!(host.added.is_empty());
    assert_eq!(Vec::from_iter(host.leases.iter().copied()), kept);
}

#[tokio::test]
async fn container_that_has_ended_without_a_call_frees_its_fixed_address() {
    let mut docker = FakeDocker::new();
    let fixed = json!({"ip": "10.32.0.200"});
    docker.connect("old", "heddle", fixed.clone()).await;
    docker.host.state().links.clear();
    docker.connect("new", "heddle", fixed).await;
    assert_eq!(docker.host.state().files.len(), 1);
}

#[tokio::test]
async fn late_start_is_reported_and_still_gets_the_second_network() {
    let mut docker = with_shop().await;
    docker.host.state().lacks_namespaces = true;
    docker.start("app", "heddle").await;
    let response = docker.connect("app", "shop", json!({})).await;
    assert_eq!(response, json!({"DisableGatewayService": true}));
    let driver = docker.handler.as_ref().unwrap().driver.clone();
    let waited = driver.complete_at_start(&docker.endpoint_id("app", "shop"));
    assert!(matches!(waited, Err(Error::StartTimeout(_))), "{waited:?}");

    // The threads of both joins have given up when they have released the driver.
    until("the threads", || Arc::strong_count(&driver) == 3).await;
    docker.host.state().lacks_namespaces = false;
    docker.start_upkeep().await;
    docker
        .wait_for("the interface", |host| host.added.len() == 1)
        .await;
}

#[tokio::test]
async fn names_follow_a_rename() {
    let mut docker = FakeDocker::new();
    docker.start_upkeep().await;
    let address = docker.start("app", "heddle").await[0];
    docker
        .wait_for("the name", |host| has_name(host, "app"))
        .await;
    docker.state().containers.get_mut("app").unwrap()["Name"] = json!("/renamed");
    docker
        .state()
        .send(json!({"Action": "rename", "Actor": {"ID": "app"}}));
    docker
        .wait_for("the new name", |host| has_name(host, "renamed"))
        .await;
    assert_eq!(docker.host.state().names[&address][0], "renamed");
}

#[tokio::test]
async fn daemon_learns_of_services_with_a_writable_volume() {
    let mut docker = FakeDocker::new();
    docker.start_upkeep().await;
    for (service, mount) in [
        ("bound", json!({"Type": "bind", "Source": "/", "RW": true})),
        (
            "file",
            json!({"Type": "bind", "Source": "/dev/null", "RW": true}),
        ),
        ("reader", json!({"Type": "volume", "RW": false})),
        ("memory", json!({"Type": "tmpfs", "RW": true})),
        ("db", json!({"Type": "volume", "RW": true})),
    ] {
        let labels = json!({"com.docker.compose.service": service});
        let document = json!({"Config": {"Labels": labels}, "Mounts": [mount]});
        docker
            .state()
            .containers
            .insert(service.to_owned(), document);
        docker.start(service, "heddle").await;
        docker
            .wait_for(service, |host| has_name(host, service))
            .await;
    }
    docker
        .wait_for("the list", |host| {
            host.services_with_volumes == ["bound", "db"]
        })
        .await;
    docker.disconnect("db", "heddle").await;
    assert_eq!(docker.host.state().services_with_volumes, ["bound"]);
}

/// Counts the operations on the host, the files and links that they read, and the requests to
/// Docker's API.
#[tokio::test]
async fn container_start_cost_does_not_grow_with_container_count() {
    let mut docker = with_shop().await;
    // The first container of a network also makes the driver ask for the network's name.
    docker.start("warm", "shop").await;
    docker.disconnect("warm", "shop").await;
    let handler = docker.handler.clone().unwrap();
    let mut costs = Vec::new();
    for number in 0..500 {
        let name = format!("app{number}");
        let work = |docker: &FakeDocker| docker.host.state().work + docker.state().requests.len();
        let before = work(&docker);
        docker.start(&name, "shop").await;
        handler.upkeep.read(&name).await.unwrap();
        assert!(has_name(&docker.host.state(), &name));
        costs.push(work(&docker) - before);
    }
    assert_eq!(costs[499], costs[0]);
}
