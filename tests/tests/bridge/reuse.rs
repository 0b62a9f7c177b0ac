//! An address that gets a new pod: the other pods of the node reach it immediately.
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::inspect::{ip_one, sh};
use lab::probe::ping;
use lab::{Pod, Result, conf, wait};
use serde_json::{Value, json};

use super::Testbed;

const ADDRESSES: [&str; 2] = ["10.88.0.9", "fd88::9"];
const TIMEOUT: Duration = Duration::from_secs(60);

fn network(mac_from_address: bool) -> Value {
    conf::bridge(json!({
        "isDefaultGateway": true, "macFromAddress": mac_from_address, "ipam": conf::dual_stack(),
    }))
}

fn with_address(mac_from_address: bool) -> Value {
    let mut conf = network(mac_from_address);
    conf["args"] = json!({"cni": {"ips": ADDRESSES}});
    conf
}

pub fn next_pod_with_an_address_has_the_same_mac() -> Result {
    let testbed = Testbed::new()?;
    let conf = with_address(true);
    let (neighbour, _) = testbed.add(&network(true), "neighbour")?;
    let (first, result) = testbed.add(&conf, "first")?;
    let places = [neighbour.space(), testbed.node.space()];
    for (place, address) in places
        .iter()
        .flat_map(|place| ADDRESSES.map(|to| (place, to)))
    {
        ping(place, address.parse()?)?;
    }
    testbed.plugins.del(&conf, &first)?.done()?;

    let (second, next) = testbed.add(&conf, "second")?;
    let mac = &next["interfaces"][2]["mac"];
    assert_eq!(mac, &result["interfaces"][2]["mac"]);
    assert_eq!(
        &ip_one(second.space(), "link show dev eth0")?["address"],
        mac
    );
    // The others know it, so nothing is sent to all pods.
    let notify = sh(
        second.space(),
        "cat /proc/sys/net/ipv4/conf/eth0/arp_notify",
    )?;
    assert_eq!(notify.trim(), "0");
    for address in ADDRESSES {
        ensure!(known_mac(&neighbour, address)? == *mac, "{address}");
        ping(neighbour.space(), address.parse()?)?;
    }
    testbed.plugins.check(&conf, &second, &next)?.done()
}

/// The FDB entry of this MAC must outlive each port.
pub fn ports_share_the_mac_of_the_bridge() -> Result {
    let testbed = Testbed::new()?;
    let conf = network(true);
    let (mut previous, _) = testbed.add(&conf, "first")?;
    for name in ["second", "third"] {
        let (pod, result) = testbed.add(&conf, name)?;
        let port = result["interfaces"][1]["name"]
            .as_str()
            .context("no port")?;
        let port = ip_one(testbed.node.space(), &format!("link show dev {port}"))?;
        for interface in [0, 1] {
            assert_eq!(port["address"], result["interfaces"][interface]["mac"]);
        }
        testbed.plugins.del(&conf, &previous)?.done()?;
        for gateway in ["10.88.0.1", "fd88::1"] {
            ping(pod.space(), gateway.parse()?)?;
        }
        previous = pod;
    }
    Ok(())
}

/// The previous pod was created before `macFromAddress` was set.
pub fn address_of_a_pod_with_another_mac_is_announced() -> Result {
    let testbed = Testbed::new()?;
    let (neighbour, _) = testbed.add(&network(false), "neighbour")?;
    let (first, _) = testbed.add(&with_address(false), "first")?;
    let address: IpAddr = ADDRESSES[0].parse()?;
    ping(neighbour.space(), address)?;
    ping(testbed.node.space(), address)?;
    testbed.plugins.del(&with_address(false), &first)?.done()?;

    // For `clsact`, the plugin reads the port. The kernel then notices that it has no carrier yet, as it otherwise does once a second.
    let conf = conf::with(with_address(true), json!({"clsact": true}));
    let (_, next) = testbed.add(&conf, "second")?;
    wait::until(TIMEOUT, "new MAC in the other pod", || {
        let known = known_mac(&neighbour, ADDRESSES[0])?;
        ensure!(known == next["interfaces"][2]["mac"], "{known}");
        Ok(())
    })
}

fn known_mac(pod: &Pod, address: &str) -> Result<String> {
    let entry = ip_one(pod.space(), &format!("neighbour show to {address}"))?;
    let mac = entry["lladdr"].as_str().context("no MAC")?;
    Ok(mac.to_owned())
}
