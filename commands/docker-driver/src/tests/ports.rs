//! Docker chooses and shows the ports, and `portmap` leads them to the container.

use serde_json::{Value, json};

use super::fake_docker::{FakeDocker, NetworkOptions};
use super::fake_host::HostState;
use crate::error::Error;
use crate::host::Gateway;
use crate::protocol::MAX_PORTS;
use crate::settings::BINDING_OPTION;

/// The options of Join for `-p 8080:80`.
fn published() -> Value {
    json!({"com.docker.network.portmap": [{"Proto": 6, "Port": 80, "HostIP": "", "HostPort": 8080}]})
}

/// A map of Docker's API, from `CONTAINER_PORT HOST_IP HOST_PORT`.
fn port_map(bindings: &[&str]) -> Value {
    let mut map = json!({"81/tcp": null});
    for binding in bindings {
        let [port, ip, host_port] = Vec::from_iter(binding.split(' '))[..] else {
            panic!("{binding}");
        };
        let mut hosts = map[port].as_array().cloned().unwrap_or_default();
        hosts.push(json!({"HostIp": ip, "HostPort": host_port}));
        map[port] = hosts.into();
    }
    map
}

fn set_ports(docker: &FakeDocker, requested: &[&str], bound: &[&str]) {
    let mut state = docker.state();
    let document = state.containers.entry("web".to_owned()).or_default();
    document["HostConfig"]["PortBindings"] = port_map(requested);
    document["NetworkSettings"]["Ports"] = port_map(bound);
}

fn mapped(host: &HostState) -> Vec<String> {
    let mappings = host.mappings.values().flatten();
    mappings.map(ToString::to_string).collect()
}

async fn wait_for_mappings(docker: &FakeDocker, expected: &[&str]) {
    let what = format!("mappings {expected:?}");
    docker
        .wait_for(&what, |host| mapped(host) == expected)
        .await;
}

#[tokio::test]
async fn docker_gets_a_gateway_only_for_containers_without_ports() {
    let mut docker = FakeDocker::new();
    let response = docker.connect("job", "heddle", json!({})).await;
    assert_eq!(response["Gateway"], "10.32.0.1");
    assert!(!docker.host.state().is_guarded);

    let exposed = json!({"com.docker.network.endpoint.exposedports": [{"Proto": 6, "Port": 80}]});
    for (container, options) in [("db", exposed), ("web", published())] {
        let response = docker.connect(container, "heddle", options).await;
        assert!(response["InterfaceName"].is_object(), "{response}");
        assert!(response["Gateway"].is_null() && response["GatewayIPv6"].is_null());
    }
    assert!(docker.host.state().is_guarded);
    docker
        .wait_for("unplugging", |host| host.unplugged.len() == 2)
        .await;
}

#[tokio::test]
async fn ports_that_docker_has_chosen_are_mapped_except_on_the_ipv6_loopback_address() {
    let mut docker = FakeDocker::new();
    docker.start_upkeep().await;
    let bound = [
        "53/udp 127.0.0.1 5353",
        "80/tcp 0.0.0.0 32768",
        "80/tcp :: 32768",
        "82/tcp ::1 8082",
        "83/tcp 0.0.0.0 32769",
        "83/tcp :: 32770",
    ];
    set_ports(&docker, &[], &bound);
    docker.connect("web", "heddle", published()).await;
    let expected = [
        "127.0.0.1:5353->53/udp",
        "32768->80/tcp",
        "0.0.0.0:32769->83/tcp",
        "[::]:32770->83/tcp",
    ];
    wait_for_mappings(&docker, &expected).await;
}

#[tokio::test]
async fn ports_lead_to_a_network_with_a_way_out_and_only_in_its_families() {
    let mut docker = FakeDocker::new();
    let internal = NetworkOptions {
        is_internal: true,
        has_ipv6: true,
    };
    docker.create_network("back", internal).await;
    for name in ["front", "other"] {
        docker.create_network(name, NetworkOptions::default()).await;
    }
    docker.start_upkeep().await;
    set_ports(&docker, &[], &["80/tcp 0.0.0.0 8080", "80/tcp :: 8080"]);
    docker.connect("web", "back", published()).await;
    let leads_to = |host: &HostState, network: &str| {
        let mut targets = host
            .mappings
            .keys()
            .map(|it| &host.files[it].details.networks);
        targets.all(|it| it.contains(network)) && mapped(host) == ["0.0.0.0:8080->80/tcp"]
    };
    docker.connect("web", "front", published()).await;
    docker
        .wait_for("front", |host| leads_to(host, "front"))
        .await;
    docker.connect("web", "other", published()).await;
    docker.disconnect("web", "front").await;
    docker
        .wait_for("other", |host| leads_to(host, "other"))
        .await;
    docker.disconnect("web", "other").await;
    assert!(docker.host.state().mappings.is_empty());
}

#[tokio::test]
async fn ports_follow_the_gateway_to_another_driver_and_back() {
    let mut docker = FakeDocker::new();
    docker.start_upkeep().await;
    set_ports(&docker, &[], &["80/tcp 0.0.0.0 32768"]);
    docker.connect("web", "heddle", published()).await;
    wait_for_mappings(&docker, &["0.0.0.0:32768->80/tcp"]).await;

    docker.host.state().gateway = Some(Gateway::OtherDriver);
    let connect_bridge = |priority: i64| {
        let mut state = docker.state();
        state.containers.get_mut("web").unwrap()["NetworkSettings"]["Networks"]["bridge"] =
            json!({"EndpointID": "other", "GwPriority": priority});
        state.send_network_event("connect", "web", "bridge");
    };
    connect_bridge(0);
    wait_for_mappings(&docker, &[]).await;
    connect_bridge(-1);
    wait_for_mappings(&docker, &["0.0.0.0:32768->80/tcp"]).await;

    docker.host.state().gateway = None;
    set_ports(&docker, &[], &["80/tcp 0.0.0.0 32770"]);
    docker
        .state()
        .send_network_event("disconnect", "web", "bridge");
    wait_for_mappings(&docker, &["0.0.0.0:32770->80/tcp"]).await;
}

#[tokio::test]
async fn free_ipv4_ports_are_mapped_beside_an_ipv6_only_network_of_another_driver() {
    let mut docker = FakeDocker::new();
    docker.host.state().gateway = Some(Gateway::Own);
    docker.host.state().busy_ports.insert(22);
    docker.start_upkeep().await;
    set_ports(
        &docker,
        &[
            "22/tcp  22",
            "80/tcp  8080",
            "82/tcp  ",
            "83/tcp 127.0.0.1 8083",
            "84/tcp :: 8084",
        ],
        &[
            "22/tcp :: 22",
            "80/tcp :: 8080",
            "82/tcp :: 32768",
            "84/tcp :: 8084",
        ],
    );
    docker.connect("web", "heddle", published()).await;
    let expected = [
        "0.0.0.0:8080->80/tcp",
        "127.0.0.1:8083->83/tcp",
        "0.0.0.0:32768->82/tcp",
    ];
    wait_for_mappings(&docker, &expected).await;
}

#[tokio::test]
async fn ports_beside_macvlan_are_mapped_at_the_default_binding() {
    let mut docker = FakeDocker::new();
    docker.host.state().gateway = Some(Gateway::OtherDriver);
    docker.write_settings(
        &json!({"default-network-opts": {"bridge": {BINDING_OPTION: "127.0.0.1"}}}),
    );
    docker.start_upkeep().await;
    set_ports(&docker, &["80/tcp  8080", "82/tcp :: 8082"], &[]);
    docker.connect("web", "heddle", published()).await;
    wait_for_mappings(&docker, &["127.0.0.1:8080->80/tcp", "[::]:8082->82/tcp"]).await;
}

#[tokio::test]
async fn family_without_iptables_is_left_to_the_proxy() {
    let mut docker = FakeDocker::new();
    docker.write_settings(&json!({"iptables": false, "ip6tables": true}));
    docker.start_upkeep().await;
    set_ports(&docker, &[], &["80/tcp 0.0.0.0 8080", "80/tcp :: 8080"]);
    docker.connect("web", "heddle", published()).await;
    wait_for_mappings(&docker, &["[::]:8080->80/tcp"]).await;
}

#[tokio::test]
async fn calls_for_external_connectivity_change_no_ports() {
    let mut docker = FakeDocker::new();
    docker.start_upkeep().await;
    set_ports(&docker, &[], &["80/tcp 0.0.0.0 32768"]);
    docker.connect("web", "heddle", published()).await;
    wait_for_mappings(&docker, &["0.0.0.0:32768->80/tcp"]).await;

    let body = json!({"EndpointID": docker.endpoint_id("web", "heddle"), "Options": published()});
    for call in [
        "NetworkDriver.ProgramExternalConnectivity",
        "NetworkDriver.RevokeExternalConnectivity",
    ] {
        assert_eq!(docker.call(call, body.clone()).await, json!({}));
        assert_eq!(mapped(&docker.host.state()), ["0.0.0.0:32768->80/tcp"]);
    }
}

#[tokio::test]
async fn too_many_ports_are_refused() {
    let binding = json!({"Proto": 6, "Port": 80, "HostPort": 0});
    let options = json!({"com.docker.network.portmap": vec![binding; MAX_PORTS + 1]});
    let join = json!({"EndpointID": "any", "SandboxKey": "/netns/web", "Options": options});
    let joined = FakeDocker::new().try_call("NetworkDriver.Join", join).await;
    assert!(matches!(joined, Err(Error::TooManyPorts(_))), "{joined:?}");
}
