//! Unusual gateways and routes, for `bridge` and `ptp`.
use anyhow::{Context, ensure};
use lab::inspect::{ip, ip_one};
use lab::{Result, conf};
use serde_json::{Value, json};

use crate::bridge::Testbed;

fn fixed(kind: &str, address: &str, gateway: &str, routes: Value) -> Value {
    let addresses = json!([{"address": address, "gateway": gateway}]);
    let ipam = json!({"type": "static", "addresses": addresses, "routes": routes});
    conf::bridge(json!({"type": kind, "isGateway": true, "ipam": ipam}))
}

pub fn unusual_next_hops_pass_add_and_check() -> Result {
    let default = json!({"dst": "0.0.0.0/0"});
    let to_gateway = json!({"dst": "10.6.0.1/32", "gw": "0.0.0.0", "scope": 253});
    let in_table_0 = json!({"dst": "0.0.0.0/0", "table": 0});
    let via_router = json!({"dst": "0.0.0.0/0", "gw": "10.5.0.254"});
    for (kind, address, gateway, routes, next_hop) in [
        (
            "bridge",
            "10.5.0.9/32",
            "10.6.0.1",
            json!([to_gateway, default]),
            Some("10.6.0.1"),
        ),
        ("bridge", "10.5.0.9/24", "0.0.0.0", json!([default]), None),
        (
            "bridge",
            "10.5.0.9/24",
            "10.5.0.1",
            json!([in_table_0]),
            Some("10.5.0.1"),
        ),
        (
            "ptp",
            "10.5.0.9/24",
            "10.5.0.1",
            json!([via_router]),
            Some("10.5.0.254"),
        ),
    ] {
        let testbed = Testbed::new()?;
        let conf = fixed(kind, address, gateway, routes);
        let (pod, result) = testbed
            .add(&conf, "pod")
            .with_context(|| conf.to_string())?;
        let route = ip_one(pod.space(), "route show default")?;
        assert_eq!(route["gateway"].as_str(), next_hop, "{conf}");
        let checked = testbed.plugins.check(&conf, &pod, &result)?;
        checked.done().with_context(|| conf.to_string())?;
    }
    Ok(())
}

pub fn route_through_an_unreachable_gateway_is_rejected() -> Result {
    let testbed = Testbed::new()?;
    for (name, address, gateway, destination) in [
        ("v4", "10.5.0.9/24", "10.6.0.1", "0.0.0.0/0"),
        ("v6", "fd05::9/64", "fd06::1", "::/0"),
    ] {
        let conf = fixed("bridge", address, gateway, json!([{"dst": destination}]));
        let pod = testbed.node.pod(name)?;
        let (code, message) = testbed.plugins.add(&conf, &pod)?.failure()?;
        let is_explained = message.contains(gateway) && message.contains("pod's subnet");
        ensure!(code == 7 && is_explained, "{code}: {message}");
    }
    Ok(())
}

pub fn default_route_in_another_table_does_not_replace_the_main_one() -> Result {
    let routes = json!([{"dst": "0.0.0.0/0", "table": 100}]);
    let mut conf = fixed("bridge", "10.5.0.9/24", "10.5.0.1", routes);
    conf["isDefaultGateway"] = true.into();
    let testbed = Testbed::new()?;
    let (pod, _) = testbed.add(&conf, "pod")?;
    for table in ["main", "100"] {
        let routes = ip(pod.space(), &format!("route show default table {table}"))?;
        assert_eq!(routes.len(), 1, "{table}");
    }
    Ok(())
}
