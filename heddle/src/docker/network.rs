//! The network `heddle` in Docker, and the containers in it.

use std::collections::BTreeMap;

use cni::runtime::Conflist;
use ipnetwork::IpNetwork;
use serde::Deserialize;
use serde_json::{Value, json};

use super::api;
use super::error::Error;
use super::protocol::{MANAGED, NAME, nullable};

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Network {
    name: String,
    driver: String,
    /// By container id, or by `ep-` and the endpoint id before Join.
    #[serde(default, deserialize_with = "nullable")]
    pub containers: BTreeMap<String, Member>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Member {
    pub name: String,
    #[serde(rename = "EndpointID")]
    pub endpoint: String,
}

/// `None` if the network does not exist. Unlike the inspection of a container, this does not wait for a container that is starting.
pub async fn inspect() -> Result<Option<Network>, Error> {
    let network: Option<Network> = api::get(&format!("/networks/{NAME}")).await?;
    match network.filter(|network| network.name == NAME) {
        Some(network) if network.driver != NAME => Err(Error::ForeignNetwork(network.driver)),
        network => Ok(network),
    }
}

/// Creates the network with the pod CIDRs of the conflist. They only serve `--ip` and `docker network inspect`: addresses and gateways
/// always come from the plugins.
pub async fn create(list: &Conflist) -> Result<(), Error> {
    let list: Value = serde_json::from_slice(&list.bytes)?;
    let sets = list["plugins"][0]["ipam"]["ranges"].as_array();
    let subnets = sets.into_iter().flatten();
    let cidrs: Vec<IpNetwork> = subnets
        .filter_map(|set| set[0]["subnet"].as_str()?.parse().ok())
        .collect();
    let pools = cidrs.iter().map(|cidr| json!({"Subnet": cidr.to_string()}));
    let network = json!({
        "Name": NAME,
        "CheckDuplicate": true,
        "Driver": NAME,
        // Before version 28, Docker ignores this, and requests a pool.
        "EnableIPv4": cidrs.iter().any(IpNetwork::is_ipv4),
        "EnableIPv6": cidrs.iter().any(IpNetwork::is_ipv6),
        "IPAM": {"Driver": NAME, "Config": Value::from_iter(pools), "Options": {MANAGED: "true"}},
    });
    api::post("/networks/create", &network).await
}

/// Returns whether the network existed.
pub async fn remove() -> Result<bool, Error> {
    match inspect().await {
        Ok(Some(_)) => api::delete(&format!("/networks/{NAME}"))
            .await
            .map(|()| true),
        Ok(None) | Err(Error::ForeignNetwork(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

/// The name of a container, then its aliases, among which is the service of Compose, and its hostname. Waits until it has started.
pub async fn names_of(container: &str) -> Result<Option<Vec<String>>, Error> {
    let found: Option<Value> = api::get(&format!("/containers/{container}/json")).await?;
    Ok(found.map(|found| {
        let aliases = found["NetworkSettings"]["Networks"][NAME]["Aliases"].as_array();
        let names = [&found["Name"]].into_iter();
        let names = names.chain(aliases.into_iter().flatten());
        let names = names.chain([&found["Config"]["Hostname"]]);
        names
            .filter_map(Value::as_str)
            .map(|name| name.trim_start_matches('/').to_owned())
            .collect()
    }))
}
