//! Tells `portmap` which of a container's host ports must precede netavark's NAT rules.
//!
//! podman also publishes the ports through the container's bridge networks. A request must enter by
//! the interface that carries the reply, which is the one with the preferred default route. For
//! IPv4, that is always ours (metric 0). For IPv6, it is podman's, unless the user has raised its
//! metric above ours.

use std::fs;
use std::path::Path;

use serde_json::Value;

use super::network::NETWORKS_DIR;
use crate::files;
use crate::runtime::RuntimeConf;

/// The `CNI_ARGS` key that selects which ports take precedence over other programs' NAT rules:
/// [`EARLY_IPV4`] or [`EARLY_ALL`].
pub const EARLY_PORTS: &str = "HEDDLE_EARLY_PORTS";
pub const EARLY_IPV4: &str = "ipv4";
pub const EARLY_ALL: &str = "all";

/// The metric of our IPv6 default route, which is the kernel's default.
const OWN_IPV6_METRIC: u32 = 1024;

/// Sets [`EARLY_PORTS`] for an attachment.
pub(super) fn mark(conf: &mut RuntimeConf) {
    let value = early_ports_beside(&read_networks(Path::new(NETWORKS_DIR)));
    conf.args.retain(|(key, _)| key != EARLY_PORTS);
    conf.args.push((EARLY_PORTS.into(), value.into()));
}

/// Considers all of podman's networks: netavark only shows a driver its own network, and `podman
/// network connect` can add any other one later.
fn early_ports_beside(networks: &[Value]) -> &'static str {
    let mut other_plans = networks.iter().filter(|it| routes_ipv6(it)).peekable();
    if other_plans.peek().is_some() && other_plans.all(has_higher_metric) {
        EARLY_ALL
    } else {
        EARLY_IPV4
    }
}

/// Unreadable files are skipped, as podman does.
fn read_networks(dir: &Path) -> Vec<Value> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| files::read(&entry.path()).ok())
        .filter_map(|bytes| serde_json::from_slice(&bytes).ok())
        .collect()
}

fn routes_ipv6(network: &Value) -> bool {
    network["driver"] == "bridge" && network["ipv6_enabled"] == true && network["internal"] != true
}

fn has_higher_metric(network: &Value) -> bool {
    let metric = network["options"]["metric"].as_str();
    metric
        .and_then(|text| text.parse::<u32>().ok())
        .is_some_and(|metric| metric > OWN_IPV6_METRIC)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ipv6_is_early_only_if_every_dual_stack_bridge_yields() {
        let bridge = |has_ipv6: bool, metric: Option<&str>| json!({"driver": "bridge", "ipv6_enabled": has_ipv6, "options": {"metric": metric}});
        let (ipv4, dual) = (bridge(false, None), bridge(true, None));
        let yielding = bridge(true, Some("2000"));
        for (networks, expected) in [
            (vec![], EARLY_IPV4),
            (vec![bridge(false, Some("2000"))], EARLY_IPV4),
            (vec![bridge(true, Some("200"))], EARLY_IPV4),
            (vec![yielding.clone(), dual], EARLY_IPV4),
            (vec![yielding, ipv4], EARLY_ALL),
        ] {
            assert_eq!(early_ports_beside(&networks), expected, "{networks:?}");
        }
    }
}
