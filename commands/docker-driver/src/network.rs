//! The driver's networks in Docker, and the containers in them.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;

use cni::networks::{Access, Networks};
use cni::runtime::Conflist;
use ipnetwork::IpNetwork;
use node_api::gateway;
use node_host::resolver_files::parse_servers;
use serde::Deserialize;
use serde_json::{Value, json};

use super::api;
use super::endpoint::Endpoint;
use super::error::Error;
use super::protocol::{MANAGED, NAME, NAME_OPTION, PoolId, PoolRequest, nullable};

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Network {
    id: String,
    name: String,
    driver: String,
    #[serde(default)]
    internal: bool,
    #[serde(default, deserialize_with = "nullable")]
    options: BTreeMap<String, String>,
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

impl Network {
    /// The network of the cluster for which it stands.
    pub fn in_cluster(&self) -> Result<Networks, Error> {
        Ok(Networks::single(
            self.options.get(NAME_OPTION).unwrap_or(&self.name),
            Access::of_flag(self.internal),
        )?)
    }
}

/// `None` if the network `heddle` does not exist. Unlike the inspection of a container, this does not wait for a container that is starting.
pub async fn inspect() -> Result<Option<Network>, Error> {
    let network: Option<Network> = api::get(&format!("/networks/{NAME}")).await?;
    match network.filter(|network| network.name == NAME) {
        Some(network) if network.driver != NAME => Err(Error::ForeignNetwork(network.driver)),
        network => Ok(network),
    }
}

pub async fn inspect_id(id: &str) -> Result<Option<Network>, Error> {
    api::get(&format!("/networks/{id}")).await
}

/// The network of an endpoint.
pub async fn of(endpoint: &Endpoint) -> Result<Option<Network>, Error> {
    match &endpoint.details.network_id {
        Some(id) => inspect_id(id).await,
        None => inspect().await,
    }
}

/// The response to RequestPool.
pub fn pool(
    request: &PoolRequest,
    list: impl FnOnce() -> Result<Conflist, Error>,
) -> Result<Value, Error> {
    let is_of_user = !request.options.contains_key(MANAGED);
    let cidr = if is_of_user {
        pool_of_user(request, &pod_cidrs(&list()?)?)?
    } else {
        request.pool.ok_or(Error::NeedsIpv4)?
    };
    let gateway = if cidr.prefix() == 0 {
        cidr.ip()
    } else {
        gateway(cidr)
    };
    Ok(json!({
        "PoolID": PoolId { cidr, is_of_user }.to_string(),
        "Pool": cidr,
        "Data": {"com.docker.network.gateway": format!("{gateway}/{}", cidr.prefix())},
    }))
}

/// Docker asks again without end if a pool that it has not requested overlaps with an IPv4 route or a name server of the host. The
/// exception is 0.0.0.0/0 (`RequestPool`, moby's libnetwork/ipams/remote).
fn pool_of_user(request: &PoolRequest, cidrs: &[IpNetwork]) -> Result<IpNetwork, Error> {
    let own = cidrs
        .iter()
        .copied()
        .find(|cidr| cidr.is_ipv6() == request.is_ipv6);
    let own = own.ok_or(if request.is_ipv6 {
        Error::NoFamily("IPv6")
    } else {
        Error::NetworkNeedsIpv4
    })?;
    let refused = [
        request
            .pool
            .filter(|pool| *pool != own && pool.prefix() > 0)
            .map(|pool| format!("`--subnet {pool}`, unlike {own},")),
        request
            .sub_pool
            .map(|range| format!("`--ip-range {range}`")),
        request
            .options
            .keys()
            .next()
            .map(|key| format!("`--ipam-opt {key:?}`")),
    ];
    if let Some(option) = refused.into_iter().flatten().next() {
        return Err(Error::AddressOption(option));
    }
    let has_server = || {
        parse_servers(&fs::read_to_string("/etc/resolv.conf").unwrap_or_default())
            .iter()
            .any(|server| own.contains(server.ip()))
    };
    Ok(match request.pool {
        Some(pool) => pool,
        None if own.is_ipv4() => IpNetwork::new(Ipv4Addr::UNSPECIFIED.into(), 0).unwrap_or(own),
        None if has_server() => own.network().into(),
        None => own,
    })
}

fn pod_cidrs(list: &Conflist) -> Result<Vec<IpNetwork>, Error> {
    let list: Value = serde_json::from_slice(&list.bytes)?;
    let sets = list["plugins"][0]["ipam"]["ranges"].as_array();
    Ok(sets
        .into_iter()
        .flatten()
        .filter_map(|set| set[0]["subnet"].as_str()?.parse().ok())
        .collect())
}

/// Creates the network `heddle` with the pod CIDRs of the conflist. They only serve `--ip` and `docker network inspect`: addresses and gateways
/// always come from the plugins.
pub async fn create(list: &Conflist) -> Result<(), Error> {
    let cidrs = pod_cidrs(list)?;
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

/// Removes all networks of the driver. Returns whether there was one.
pub async fn remove() -> Result<bool, Error> {
    let mut all: Vec<Network> = api::get("/networks").await?.unwrap_or_default();
    all.retain(|network| network.driver == NAME);
    for network in &all {
        api::delete(&format!("/networks/{}", network.id)).await?;
    }
    Ok(!all.is_empty())
}

/// The name of a container, then its aliases, among which is the service of Compose, and its hostname. Waits until it has started.
pub async fn names_of(container: &str, network: &Network) -> Result<Option<Vec<String>>, Error> {
    let found: Option<Value> = api::get(&format!("/containers/{container}/json")).await?;
    Ok(found.map(|found| {
        let aliases = found["NetworkSettings"]["Networks"][&network.name]["Aliases"].as_array();
        let names = [&found["Name"]].into_iter();
        let names = names.chain(aliases.into_iter().flatten());
        let names = names.chain([&found["Config"]["Hostname"]]);
        names
            .filter_map(Value::as_str)
            .map(|name| name.trim_start_matches('/').to_owned())
            .collect()
    }))
}
