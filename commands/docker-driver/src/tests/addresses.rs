//! Tests that a container gets the addresses that were last used under its name.

use std::net::IpAddr;

use node_api::state_files::DOCKER_ADDRESSES;
use serde_json::{Value, json};

use super::fake_docker::{FakeDocker, NetworkOptions};

const DUAL_STACK: NetworkOptions = NetworkOptions {
    is_internal: false,
    has_ipv6: true,
};

/// Starts a fake Docker with these networks, and waits until the driver is connected to its API.
async fn with_networks(names: &[&str]) -> FakeDocker {
    let mut docker = FakeDocker::new();
    docker.start_upkeep().await;
    docker.wait_for_api().await;
    for name in names {
        docker.create_network(name, DUAL_STACK).await;
    }
    docker
}

/// Connects a container, lets the driver learn its name, and returns its addresses.
async fn run(docker: &mut FakeDocker, name: &str, network: &str, options: Value) -> Vec<IpAddr> {
    docker.connect(name, network, options).await;
    let upkeep = &docker.handler.as_ref().unwrap().upkeep;
    upkeep.read(name).await.unwrap();
    docker.addresses(name, network)
}

/// Writes a container's file as dockerd does, whose `data-root` must be the state directory.
fn write_file_of_docker(docker: &FakeDocker, id: &str, content: &Value) {
    let directory = docker.state_dir().join("containers").join(id);
    std::fs::create_dir_all(&directory).unwrap();
    std::fs::write(directory.join("new"), content.to_string()).unwrap();
    std::fs::rename(directory.join("new"), directory.join("config.v2.json")).unwrap();
}

#[tokio::test]
async fn single_starts_are_identified_through_the_api() {
    for network in ["heddle", "shop"] {
        let mut docker = with_networks(&["shop"]).await;
        let mut before = Vec::new();
        for name in ["db", "cache", "app"] {
            before.push((name, run(&mut docker, name, network, json!({})).await));
        }
        for (name, _) in &before {
            docker.disconnect(name, network).await;
        }
        // A new container must not take the addresses of the stopped ones.
        docker.start("new", network).await;
        for (name, addresses) in before {
            assert_eq!(docker.start(name, network).await, addresses, "{name}");
        }
    }
}

#[tokio::test]
async fn names_and_fixed_macs_need_no_api() {
    for sends_names in [true, false] {
        let mut docker = with_networks(&["shop"]).await;
        docker.state().sends_names = sends_names;
        let options = |number: u8| match sends_names {
            true => json!({}),
            false => json!({"mac": format!("02:11:00:00:00:0{number}")}),
        };
        let db = run(&mut docker, "db", "shop", options(1)).await;
        let app = run(&mut docker, "app", "shop", options(2)).await;
        docker.disconnect("db", "shop").await;
        docker.disconnect("app", "shop").await;
        docker.start_driver();
        docker.start("stranger", "shop").await;
        assert_eq!(run(&mut docker, "db", "shop", options(1)).await, db);
        assert_eq!(run(&mut docker, "app", "shop", options(2)).await, app);
    }
}

#[tokio::test]
async fn at_boot_only_a_sole_candidate_gets_an_old_address() {
    let mut docker = with_networks(&["blog", "shop"]).await;
    docker.write_settings(&json!({"data-root": docker.state_dir()}));
    let containers = [
        ("db", "shop"),
        ("app", "shop"),
        ("wiki", "blog"),
        ("removed", "blog"),
    ];
    for (name, _) in &containers[..3] {
        write_file_of_docker(&docker, name, &json!({"Name": format!("/{name}")}));
    }
    let mut before = Vec::new();
    for (name, network) in containers {
        before.push(run(&mut docker, name, network, json!({})).await);
        docker.disconnect(name, network).await;
    }
    docker.start_driver();
    for (name, network) in &containers[..2] {
        assert!(
            !before.contains(&docker.start(name, network).await),
            "{name}"
        );
    }
    assert_eq!(docker.start("wiki", "blog").await, before[2]);
}

#[tokio::test]
async fn new_container_that_starts_at_the_same_time_prevents_a_guess() {
    for (network, is_certain) in [("shop", false), ("blog", true)] {
        let mut docker = with_networks(&["shop"]).await;
        let before = run(&mut docker, "db", "shop", json!({})).await;
        docker.disconnect("db", "shop").await;
        let rival = json!({"Names": ["new"], "NetworkSettings": {"Networks": {network: {}}}});
        docker.state().also_starting = Some(rival);
        assert_eq!(docker.start("db", "shop").await == before, is_certain);
    }
}

#[tokio::test]
async fn networks_that_are_created_in_parallel_get_their_own_pools() {
    let docker = FakeDocker::new();
    let create = async |name: &str, delay| {
        let pool = docker.call("IpamDriver.RequestPool", json!({})).await;
        tokio::time::sleep(std::time::Duration::from_millis(delay)).await;
        docker
            .call("NetworkDriver.CreateNetwork", json!({"NetworkID": name}))
            .await;
        let pool = pool["PoolID"].as_str().unwrap().parse().unwrap();
        let pools = docker.handler.as_ref().unwrap().driver.pools.lock();
        assert_eq!(pools.network(pool).unwrap(), name);
    };
    tokio::join!(create("front", 30), create("back", 10), create("side", 20));
}

#[tokio::test]
async fn names_come_from_dockers_files_while_its_api_is_silent() {
    let mut docker = FakeDocker::new();
    docker.write_settings(&json!({"data-root": docker.state_dir()}));
    let upkeep = docker.handler.as_ref().unwrap().upkeep.clone();
    tokio::spawn(async move { match upkeep.name_early().await {} });
    let address = docker.start("m1", "heddle").await[0];
    let networks =
        json!({"heddle": {"EndpointID": docker.endpoint_id("m1", "heddle"), "Aliases": ["mongo"]}});
    let file = json!({"ID": "1", "Name": "/m1", "Config": {"Hostname": "h"}, "NetworkSettings": {"Networks": networks}});
    write_file_of_docker(&docker, "1", &file);
    docker
        .wait_for("the names", |host| {
            host.names
                .get(&address)
                .is_some_and(|it| it == &["m1", "mongo", "h"])
        })
        .await;
}

#[tokio::test]
async fn project_keeps_its_addresses_when_its_networks_swap_pools() {
    let mut docker = with_networks(&["front", "back"]).await;
    let front = run(&mut docker, "app", "front", json!({})).await;
    let back = run(&mut docker, "app", "back", json!({})).await;
    for network in ["front", "back"] {
        docker.disconnect("app", network).await;
        docker.remove_network(network).await;
    }
    for network in ["back", "front"] {
        docker.create_network(network, DUAL_STACK).await;
    }
    assert_eq!(docker.start("app", "front").await, front);
    assert_eq!(docker.start("app", "back").await, back);
}

#[tokio::test]
async fn static_address_is_never_guessed() {
    let mut docker = with_networks(&[]).await;
    let fixed = run(&mut docker, "db", "heddle", json!({"ip": "10.32.0.200"})).await;
    docker.disconnect("db", "heddle").await;
    docker.start_driver();
    assert_ne!(docker.start("app", "heddle").await[0], fixed[0]);
}

#[tokio::test]
async fn running_container_of_an_older_driver_is_recorded() {
    let mut docker = with_networks(&[]).await;
    let first = run(&mut docker, "app", "heddle", json!({})).await;
    docker.stop_driver();
    docker.host.state().memory = ipam::Memory::default();
    docker.start_driver();
    docker.disconnect("app", "heddle").await;
    assert_eq!(docker.start("app", "heddle").await, first);
}

#[tokio::test]
async fn slots_of_release_0_3_become_records() {
    let recorded = include_str!(
        "../../../../tests/fixtures/releases/0b3aa207/docker/var/lib/heddle/docker-addresses.json"
    );
    let mut docker = FakeDocker::new();
    let file = DOCKER_ADDRESSES.path(docker.state_dir());
    std::fs::write(&file, recorded).unwrap();
    docker.start_driver();
    let recorded: Value = serde_json::from_str(recorded).unwrap();
    let pools = recorded["slots"].as_object().unwrap();
    let slots: Vec<_> = pools
        .values()
        .flat_map(|it| it.as_array().unwrap())
        .collect();
    let memory = docker.host.state().memory.clone();
    let migrated = memory.records().iter().map(|it| &it.addresses);
    assert_eq!(json!(Vec::from_iter(migrated)), json!(slots));
    let stored: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    assert_eq!(stored, json!({"taken": recorded["taken"]}));
}
