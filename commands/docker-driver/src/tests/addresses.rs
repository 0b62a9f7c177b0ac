//! A container gets its addresses again wherever it would on Docker's bridge.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use node_api::config::Config;
use node_api::state_files::DOCKER_ADDRESSES;
use serde_json::json;
use tempfile::TempDir;

use super::fake_docker::{FakeDocker, NetworkOptions};
use crate::addresses::Pools;

const DUAL_STACK: NetworkOptions = NetworkOptions {
    is_internal: false,
    has_ipv6: true,
};

async fn with_networks(names: &[&str]) -> FakeDocker {
    let docker = FakeDocker::new();
    for name in names {
        docker.create_network(name, DUAL_STACK).await;
    }
    docker
}

#[tokio::test]
async fn restart_keeps_both_addresses_whatever_other_networks_have_released() {
    let mut docker = with_networks(&["blog", "shop"]).await;
    for network in ["heddle", "shop"] {
        docker.start("job", "blog").await;
        let first = docker.start("app", network).await;
        docker.disconnect("app", network).await;
        docker.disconnect("job", "blog").await;
        assert_eq!(docker.start("app", network).await, first, "{network}");
    }
}

#[tokio::test]
async fn each_network_of_a_container_keeps_its_address_in_any_order() {
    let mut docker = with_networks(&["front", "back"]).await;
    let front = docker.start("app", "front").await;
    let back = docker.start("app", "back").await;
    docker.disconnect("app", "front").await;
    docker.disconnect("app", "back").await;
    assert_eq!(docker.start("app", "back").await, back);
    assert_eq!(docker.start("app", "front").await, front);
}

#[tokio::test]
async fn project_keeps_its_addresses_after_down_and_a_restart_of_the_driver() {
    let mut docker = with_networks(&["blog", "shop"]).await;
    let db = docker.start("db", "shop").await;
    let app = docker.start("app", "shop").await;
    docker.disconnect("db", "shop").await;
    docker.disconnect("app", "shop").await;
    docker.remove_network("shop").await;
    docker.start_driver();
    docker.start("other", "blog").await;
    docker.create_network("shop", DUAL_STACK).await;
    assert_eq!(docker.start("db", "shop").await, db);
    assert_eq!(docker.start("app", "shop").await, app);
}

#[tokio::test]
async fn container_of_an_older_driver_keeps_its_addresses() {
    let mut docker = FakeDocker::new();
    let first = docker.start("app", "heddle").await;
    std::fs::remove_file(DOCKER_ADDRESSES.path(docker.state_dir())).unwrap();
    docker.start_driver();
    docker.start("job", "heddle").await;
    docker.disconnect("job", "heddle").await;
    docker.disconnect("app", "heddle").await;
    assert_eq!(docker.start("app", "heddle").await, first);
}

#[tokio::test]
async fn address_that_another_runtime_has_leased_is_replaced() {
    let mut docker = FakeDocker::new();
    let first = docker.start("app", "heddle").await;
    docker.disconnect("app", "heddle").await;
    docker.host.state().leases.insert(first[0]);
    let second = docker.start("app", "heddle").await;
    assert_ne!(second[0], first[0]);
    docker.host.state().leases.remove(&first[0]);
    docker.disconnect("app", "heddle").await;
    assert_eq!(docker.start("app", "heddle").await, second);
}

#[tokio::test]
async fn fixed_and_reserved_addresses_go_to_no_other_container() {
    let mut docker = FakeDocker::new();
    docker
        .connect("fixed", "heddle", json!({"ip": "10.32.0.200"}))
        .await;
    docker.disconnect("fixed", "heddle").await;
    assert_eq!(
        docker.start("app", "heddle").await[0].to_string(),
        "10.32.0.3"
    );
    docker.disconnect("app", "heddle").await;
    docker.host.state().reserved = 2;
    assert_eq!(
        docker.start("app", "heddle").await[0].to_string(),
        "10.32.0.4"
    );
}

#[test]
fn restart_skips_the_address_of_a_job_that_has_long_ended() {
    let directory = TempDir::new().unwrap();
    let mut pools = Pools::load(&Config {
        state_dir: directory.path().to_owned(),
        ..Config::default()
    });
    let pool = pools.take();
    let [job, app] = [2, 3].map(|last| vec![IpAddr::from([10, 32, 0, last])]);
    let start = Instant::now();
    let after = |seconds| start + Duration::from_secs(seconds);
    pools.assign(pool, job.clone());
    pools.assign(pool, app.clone());
    pools.release(job.clone(), start);
    pools.release(app.clone(), after(100));
    assert_eq!(pools.choose(pool, |_| true, after(101)), Some(app));
    assert_eq!(pools.choose(pool, |_| true, after(200)), Some(job));
}

#[test]
fn pool_file_of_release_0_3_round_trips() {
    let recorded = include_str!(
        "../../../../tests/fixtures/releases/0b3aa207/docker/var/lib/heddle/docker-addresses.json"
    );
    let directory = TempDir::new().unwrap();
    let file = DOCKER_ADDRESSES.path(directory.path());
    std::fs::write(&file, recorded).unwrap();
    let mut pools = Pools::load(&Config {
        state_dir: directory.path().to_owned(),
        ..Config::default()
    });
    // Both calls store what was loaded.
    let pool = pools.take();
    pools.give_back(pool);
    let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
    assert_eq!(
        parse(&std::fs::read_to_string(file).unwrap()),
        parse(recorded)
    );
}
