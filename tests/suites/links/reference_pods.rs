//! CHECK of pods that the reference plugins attached.
use anyhow::Context;
use lab::inspect::sh;
use lab::{Result, conf, find};
use serde_json::{Value, json};

use crate::links::contract::Testbed;

/// With each kind of `ipam`, CHECK accepts the pod until it loses its addresses.
fn ensure_check_accepts(keys: &Value) -> Result {
    let routes = json!([{"dst": "0.0.0.0/0"}, {"dst": "203.0.113.0/24", "gw": "192.0.2.2"}]);
    let addresses = json!([{"address": "192.0.2.9/24", "gateway": "192.0.2.2"}]);
    let mut sections = vec![
        json!({"type": "host-local", "subnet": "192.0.2.0/24", "rangeStart": "192.0.2.10", "routes": routes}),
        json!({"type": "host-local", "subnet": "192.0.2.0/24", "rangeStart": "192.0.2.10"}),
        json!({"type": "static", "addresses": addresses, "routes": routes}),
    ];
    if matches!(
        keys["type"].as_str(),
        Some("macvlan" | "host-device" | "tap")
    ) {
        sections.push(json!({}));
    }
    for (version, ipam) in ["0.4.0", "1.0.0"].iter().cycle().zip(sections) {
        let testbed = Testbed::new()?;
        let plain = json!({"cniVersion": version, "name": "lab", "ipam": ipam});
        let conf = conf::with(plain, keys.clone());
        let pod = testbed.node.pod("pod")?;
        let reference = find::latest_reference_dir();
        let result = testbed
            .plugins
            .with_path(&reference.to_string_lossy())
            .add(&conf, &pod)?
            .result()?;
        let check = || testbed.plugins.check(&conf, &pod, &result);
        check()?.done().with_context(|| conf.to_string())?;
        if result["ips"][0].is_object() {
            sh(pod.space(), "ip address flush dev eth0")?;
            check()?.failure().with_context(|| conf.to_string())?;
        }
    }
    Ok(())
}

pub fn check_accepts_a_macvlan() -> Result {
    ensure_check_accepts(&json!({"type": "macvlan", "master": "up0", "mtu": 1400}))
}

pub fn check_accepts_a_host_device() -> Result {
    ensure_check_accepts(&json!({"type": "host-device", "device": "up0"}))
}

pub fn check_accepts_an_ipvlan() -> Result {
    ensure_check_accepts(&json!({"type": "ipvlan", "master": "up0"}))
}

pub fn check_accepts_a_vlan() -> Result {
    ensure_check_accepts(&json!({"type": "vlan", "master": "up0", "vlanId": 100}))
}

pub fn check_accepts_a_dummy() -> Result {
    ensure_check_accepts(&json!({"type": "dummy"}))
}

/// With an owner and a group, the reference plugin does not apply `mtu`.
pub fn check_accepts_a_tap() -> Result {
    ensure_check_accepts(&json!({"type": "tap", "mtu": 1400, "owner": 107, "group": 107}))
}
