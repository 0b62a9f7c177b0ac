//! VLANs of the bridge's ports.
use std::net::IpAddr;
use std::time::Duration;

use anyhow::Context;
use lab::failure::{Failure, ensure_fails};
use lab::inspect::{sh, tool};
use lab::probe::{ping, ping_within};
use lab::{Need, Pod, Result, Snapshot, conf, result_address};
use serde_json::{Value, json};

use crate::bridge::Testbed;

pub fn vlans_are_set_or_rejected_as_unsupported() -> Result {
    let testbed = Testbed::new()?;
    let pod = testbed.node.pod("one")?;
    let conf = conf::bridge(
        json!({"ipam": null, "vlan": 100, "vlanTrunk": [{"id": 5}, {"minID": 10, "maxID": 12}]}),
    );
    let before = Snapshot::of(testbed.node.space())?;
    let reply = testbed.plugins.add(&conf, &pod)?;
    if let Some(why) = Need::VlanFiltering.missing() {
        let (_, message) = reply.failure()?;
        assert!(message.contains("not supported"), "{why}: {message}");
        return Snapshot::of(testbed.node.space())?.same_as(&before);
    }
    let result = reply.result()?;
    let name = result["interfaces"][1]["name"].as_str().context("a name")?;
    let shown = sh(
        testbed.node.space(),
        &format!("bridge vlan show dev {name}"),
    )?;
    let found: Vec<&str> = shown
        .split_whitespace()
        .filter(|word| word.parse::<u16>().is_ok())
        .collect();
    assert_eq!(found, ["5", "10", "11", "12", "100"], "{shown}");
    testbed.plugins.check(&conf, &pod, &result)?.done()
}

pub fn only_pods_of_the_same_vlan_communicate() -> Result {
    let testbed = Testbed::new()?;
    let add = |name: &str, vlan: u16| -> Result<(Pod, IpAddr)> {
        let (pod, result) = testbed.add(&conf::bridge(json!({"vlan": vlan})), name)?;
        Ok((pod, result_address(&result, 0)?))
    };
    let (_one, address) = add("one", 100)?;
    let (two, _) = add("two", 100)?;
    let (stranger, _) = add("stranger", 200)?;
    ping(two.space(), address)?;
    let reached = ping_within(stranger.space(), address, Duration::from_secs(1));
    ensure_fails(reached, Failure::TimedOut).context("a pod in VLAN 200 reaches VLAN 100")?;
    Ok(())
}

/// A trunk carries the frames of its VLANs with their tag.
pub fn pod_with_a_trunk_reaches_each_vlan_by_its_tag() -> Result {
    let testbed = Testbed::new()?;
    let trunk = conf::bridge(json!({"ipam": null, "vlanTrunk": [{"minID": 100, "maxID": 101}]}));
    let (router, _) = testbed.add(&trunk, "router")?;
    for (vlan, subnet) in [(100, "10.88.0.0/24"), (101, "10.89.0.0/24")] {
        let ipam: Value = json!({"type": "host-local", "subnet": subnet});
        let conf = conf::bridge(json!({"name": subnet[..5], "vlan": vlan, "ipam": ipam}));
        let (_pod, result) = testbed.add(&conf, &format!("pod{vlan}"))?;
        let own = subnet.replace("0/24", "99/24");
        sh(
            router.space(),
            &format!(
                "ip link add link eth0 name tagged{vlan} type vlan id {vlan}\n\
                 ip address add {own} dev tagged{vlan}; ip link set tagged{vlan} up"
            ),
        )?;
        ping(router.space(), result_address(&result, 0)?)
            .with_context(|| format!("VLAN {vlan}"))?;
    }
    Ok(())
}

pub fn trunk_that_contains_vlan_1_keeps_it_as_the_native_one() -> Result {
    let testbed = Testbed::new()?;
    let (_peer, result) = testbed.add(&conf::bridge(json!({})), "peer")?;
    let entry = json!({"id": 7, "minID": 1, "maxID": 3});
    let trunk = conf::bridge(json!({"ipam": null, "vlanTrunk": [entry, {}]}));
    let (router, added) = testbed.add(&trunk, "router")?;
    let port = added["interfaces"][1]["name"].as_str().context("a name")?;
    let shown = tool(
        testbed.node.space(),
        "bridge",
        &format!("-j vlan show dev {port}"),
    )?;
    let native = json!({"vlan": 1, "flags": ["PVID", "Egress Untagged"]});
    assert_eq!(
        shown[0]["vlans"],
        json!([native, {"vlan": 2}, {"vlan": 3}, {"vlan": 7}])
    );
    sh(router.space(), "ip address add 10.88.0.99/24 dev eth0")?;
    ping(router.space(), result_address(&result, 0)?).map(drop)
}
