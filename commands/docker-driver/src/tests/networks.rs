//! The names and options of networks.

use cni::networks::Networks;
use serde_json::json;

use super::fake_docker::FakeDocker;
use crate::network::Network;

fn in_cluster(name: &str) -> String {
    let network = json!({"Id": "id", "Name": name, "Driver": "heddle"});
    let network: Network = serde_json::from_value(network).unwrap();
    network.in_cluster().unwrap().to_string()
}

/// The message, if the network is refused.
async fn refusal(docker: &FakeDocker, key: &str, value: &str) -> Option<String> {
    let options = json!({"com.docker.network.generic": {key: value}});
    let network = json!({"IPv4Data": [{"AddressSpace": "heddle"}], "Options": options});
    let created = docker
        .try_call("NetworkDriver.CreateNetwork", network)
        .await;
    created.err().map(|error| error.to_string())
}

#[test]
fn distinct_docker_names_map_to_distinct_valid_networks() {
    let long = "n".repeat(80);
    let longer = "n".repeat(81);
    let names = [
        "meet.jitsi",
        "meet-jitsi",
        "meet_jitsi",
        "_x",
        "é",
        "..",
        &long,
        &longer,
    ];
    let mut derived = names.map(in_cluster).to_vec();
    assert!(derived.iter().all(|name| name.parse::<Networks>().is_ok()));
    derived.sort();
    derived.dedup();
    assert_eq!(derived.len(), names.len());
}

/// Hosts with different releases have to agree on it.
#[test]
fn derived_name_stays_the_same() {
    assert_eq!(in_cluster("shop_default"), "shop_default");
    assert_eq!(in_cluster("meet.jitsi"), "meet-jitsi-36458617");
}

#[tokio::test]
async fn options_of_the_bridge_are_accepted_if_they_make_no_difference() {
    let docker = FakeDocker::new();
    for (key, accepted, refused) in [
        ("bridge.enable_icc", "true", "false"),
        ("bridge.enable_ip_masquerade", "1", "False"),
        ("bridge.host_binding_ipv4", "0.0.0.0", "127.0.0.1"),
        ("bridge.gateway_mode_ipv6", "nat", "routed"),
        ("driver.mtu", "1500", "1400"),
        ("driver.mtu", "1450", "large"),
    ] {
        let key = format!("com.docker.network.{key}");
        assert_eq!(refusal(&docker, &key, accepted).await, None);
        let message = refusal(&docker, &key, refused).await.unwrap();
        for part in [key.as_str(), refused, "`driver_opts`"] {
            assert!(message.contains(part), "{message}");
        }
    }
    let link = "com.docker.network.bridge.name";
    assert_eq!(refusal(&docker, link, "br-shop").await, None);
    assert!(refusal(&docker, "bridge.name", "br-shop").await.is_some());
}
