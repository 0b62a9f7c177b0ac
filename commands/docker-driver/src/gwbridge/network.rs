//! Creates Docker's network `docker_gwbridge` before Docker does.
//!
//! If Docker created it, the network would ignore the default options, such as binding to
//! 127.0.0.1. It would give containers a second private address, which programs such as Consul
//! can't cope with. And its `enable_icc=false` option would turn on br_netfilter, so that Docker's
//! DROP policy would hit the host's other bridges.

use std::net::{IpAddr, Ipv4Addr};

use base::lenient;
use ipnetwork::IpNetwork;
use netlink::{Handle, RouteFilter};
use node_api::overlap;
use serde::Deserialize;
use serde_json::{Value, json};

use super::GWBRIDGE;
use crate::api::Api;
use crate::error::Error;
use crate::network::{self, LINK_OPTION, Network};
use crate::protocol::MANAGED;
use crate::settings::{BINDING_OPTION, DockerSettings};

/// Two reserved ranges (RFC 1112), and as a last resort the range for benchmarks (RFC 2544).
/// Routers with a "fake IP" proxy map all websites into the latter, with no route on the host to
/// show it.
const RANGES: [Ipv4Addr; 3] = [
    Ipv4Addr::new(248, 18, 0, 0),
    Ipv4Addr::new(242, 18, 0, 0),
    Ipv4Addr::new(198, 18, 0, 0),
];
/// Some VPN clients use a whole range but only install a route to part of it.
const RANGE_PREFIX: u8 = 15;
/// A bridge has at most 1,023 ports.
const SUBNET_PREFIX: u8 = 22;
/// Ignore shorter prefixes: VPN clients use them to split the default route.
const MIN_ROUTE_PREFIX: u8 = 8;
const ICC_OPTION: &str = "com.docker.network.bridge.enable_icc";

/// The response to `GET /info`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct SystemInfo {
    #[serde(deserialize_with = "lenient::list")]
    default_address_pools: Vec<AddressPool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct AddressPool {
    #[serde(deserialize_with = "lenient::field")]
    base: String,
}

/// Creates the network unless it exists, and returns the name of its link.
pub async fn ensure(api: &Api, cluster_cidrs: &[IpNetwork]) -> Result<String, Error> {
    if let Some(network) = network::inspect(api, GWBRIDGE).await? {
        return Ok(network.link_name());
    }
    let info: SystemInfo = api.get("/info").await?.unwrap_or_default();
    let pools = info.default_address_pools.iter();
    let mut used = cluster_cidrs.to_vec();
    used.extend(pools.filter_map(|pool| pool.base.parse::<IpNetwork>().ok()));
    let routes = Handle::new()?.routes(RouteFilter::default())?;
    used.extend(
        routes
            .iter()
            .map(|route| route.dst)
            .filter(|it| it.prefix() >= MIN_ROUTE_PREFIX),
    );
    // Without a subnet, Docker takes one from its pools.
    let subnets =
        free_range(&used).map(|start| json!({"Subnet": format!("{start}/{SUBNET_PREFIX}")}));
    let network = json!({
        "Name": GWBRIDGE,
        "CheckDuplicate": true,
        "Driver": "bridge",
        "EnableIPv6": false,
        "IPAM": {"Config": Value::from_iter(subnets)},
        "Labels": {MANAGED: "true"},
        // Leave the names eth0, eth1 and so on to the container's own networks.
        "Options": {LINK_OPTION: GWBRIDGE, "com.docker.network.container_iface_prefix": "gw"},
    });
    api.post("/networks/create", &network).await?;
    Ok(GWBRIDGE.to_owned())
}

fn free_range(used: &[IpNetwork]) -> Option<IpAddr> {
    let mut ranges = RANGES
        .into_iter()
        .map(|start| base::with_prefix(start.into(), RANGE_PREFIX));
    let free = ranges.find(|range| !used.iter().any(|other| overlap(*range, *other)))?;
    Some(free.ip())
}

/// Removes the network if the driver has created it, and no container uses it.
pub async fn remove(api: &Api) -> Result<(), Error> {
    let network = network::inspect(api, GWBRIDGE).await?;
    if network.is_some_and(|it| it.labels.contains_key(MANAGED) && it.containers.is_empty()) {
        api.delete(&format!("/networks/{GWBRIDGE}")).await?;
    }
    Ok(())
}

/// Lists the problems that an existing network causes and one created by the driver would not.
pub fn harms(network: &Network, settings: &DockerSettings) -> Vec<String> {
    let mut harms = Vec::new();
    if let Some(binding) = settings.default_binding
        && network.options.get(BINDING_OPTION) != Some(&binding.to_string())
    {
        harms.push(format!(
            "published ports ignore the default host_binding_ipv4={binding}"
        ));
    }
    if network.labels.contains_key(MANAGED) {
        return harms;
    }
    if network
        .options
        .get(ICC_OPTION)
        .is_some_and(|value| value == "false")
    {
        harms.push("enable_icc=false makes Docker's rules filter the guests of all bridges".into());
    }
    let first = network.ipam.config.first();
    let subnet = first.map_or("", |config| config.subnet.as_str());
    if matches!(subnet.parse(), Ok(IpNetwork::V4(subnet)) if subnet.ip().is_private()) {
        harms.push(format!(
            "containers with ports get a dead private address in {subnet}"
        ));
    }
    harms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_of_a_vpn_client_is_avoided_as_a_whole() {
        assert_eq!(free_range(&[]), Some([248, 18, 0, 0].into()));
        assert_eq!(
            free_range(&["248.19.0.0/30".parse().unwrap()]),
            Some(RANGES[1].into())
        );
    }

    #[test]
    fn gwbridge_created_by_docker_is_reported_as_harmful() {
        let network = json!({
            "Id": "1", "Name": GWBRIDGE, "Driver": "bridge",
            "Options": {ICC_OPTION: "false"}, "IPAM": {"Config": [{"Subnet": "172.18.0.0/16"}]},
        });
        let mut settings = DockerSettings::default();
        let network = serde_json::from_value(network).unwrap();
        assert_eq!(harms(&network, &settings).len(), 2);
        settings.default_binding = Some([127, 0, 0, 1].into());
        assert_eq!(harms(&network, &settings).len(), 3);
    }
}
