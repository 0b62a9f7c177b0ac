//! The driver's networks in Docker, and the containers in them.

use std::collections::BTreeMap;

use base::{IpFamily, all_addresses, lenient, nullable};
use cni::identity;
use cni::networks::{Access, InvalidNetworks, Networks, PORTS_OPTION};
use ipnetwork::IpNetwork;
use node_host::resolver_files::configured_servers;
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::Api;
use super::error::Error;
use super::protocol::{MANAGED, NAME, NAME_OPTION, PoolRequest};

pub const LINK_OPTION: &str = "com.docker.network.bridge.name";
/// Lengths of the two parts of a name derived from a Docker network name. Together with the hyphen,
/// they fill a DNS label.
const KEPT_CHARACTERS: usize = 54;
const DIGEST_DIGITS: usize = 8;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Network {
    pub id: String,
    pub name: String,
    pub driver: String,
    #[serde(default)]
    internal: bool,
    #[serde(default, deserialize_with = "nullable")]
    pub options: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "nullable")]
    pub labels: BTreeMap<String, String>,
    #[serde(default, rename = "IPAM", deserialize_with = "lenient::field")]
    pub ipam: Ipam,
    /// The endpoints by container id, or by `ep-` and the endpoint id before Join.
    #[serde(default, deserialize_with = "nullable")]
    pub containers: BTreeMap<String, ConnectedContainer>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Ipam {
    #[serde(deserialize_with = "lenient::list")]
    pub config: Vec<IpamConfig>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct IpamConfig {
    #[serde(deserialize_with = "lenient::field")]
    pub subnet: String,
}

#[derive(Debug, Deserialize)]
pub struct ConnectedContainer {
    #[serde(rename = "EndpointID")]
    pub endpoint: String,
}

impl Network {
    /// The cluster network that this Docker network maps to. It's named by the `name` option, or
    /// else after the Docker network, sanitized if necessary.
    pub fn in_cluster(&self) -> Result<Networks, Error> {
        let access = Access::of_flag(self.internal);
        let networks = match self.options.get(NAME_OPTION) {
            Some(name) => Networks::single(name, access),
            None => match Networks::single(&self.name, access) {
                Err(InvalidNetworks::Name(_)) => Networks::single(&as_label(&self.name), access),
                networks => networks,
            },
        };
        Ok(networks?.with_ports_option(self.options.get(PORTS_OPTION))?)
    }

    /// The link name of a bridge network. Unless an option sets it, Docker derives it from the id.
    pub fn link_name(&self) -> String {
        let chosen = self.options.get(LINK_OPTION).cloned();
        chosen.unwrap_or_else(|| format!("br-{:.12}", self.id))
    }
}

/// Turns any Docker name into a valid network name, the same on all hosts. The digest keeps `a.b`
/// and `a-b` apart.
fn as_label(name: &str) -> String {
    let valid = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let kept: String = name
        .chars()
        .skip_while(|c| !c.is_ascii_alphanumeric())
        .map(|c| if valid(c) { c } else { '-' })
        .take(KEPT_CHARACTERS)
        .collect();
    let label = format!("{kept}-{}", identity::digest(name, DIGEST_DIGITS));
    label.trim_start_matches('-').to_owned()
}

/// `None` if the network `heddle` does not exist.
pub async fn inspect_default(api: &Api) -> Result<Option<Network>, Error> {
    let network = inspect(api, NAME).await?;
    match network.filter(|network| network.name == NAME) {
        Some(network) if network.driver != NAME => Err(Error::ForeignNetwork(network.driver)),
        network => Ok(network),
    }
}

/// Unlike the inspection of a container, this does not wait for a container that is starting.
pub async fn inspect(api: &Api, id_or_name: &str) -> Result<Option<Network>, Error> {
    api.get(&format!("/networks/{id_or_name}")).await
}

/// Picks the CIDR to report to Docker for a user-defined network, given the node's pod CIDRs.
/// Rejects options that ask for other addresses.
///
/// If a pool that Docker didn't request overlaps one of the host's IPv4 routes or name servers,
/// Docker retries forever. The exception is 0.0.0.0/0 (`RequestPool`, moby's
/// libnetwork/ipams/remote).
pub fn pool_of_user(request: &PoolRequest, cidrs: &[IpNetwork]) -> Result<IpNetwork, Error> {
    let own = cidrs
        .iter()
        .copied()
        .find(|cidr| cidr.is_ipv6() == request.is_ipv6);
    let own = own.ok_or(if request.is_ipv6 {
        Error::NoFamily("IPv6")
    } else {
        Error::NetworkNeedsIpv4
    })?;
    if let Some(option) = refused_option(request, own) {
        return Err(Error::AddressOption(option));
    }
    Ok(match request.pool {
        Some(pool) => pool,
        None if own.is_ipv4() => all_addresses(IpFamily::Ipv4),
        // Report only the subnet's first address, which doesn't overlap a name server.
        None if contains_name_server(own) => own.network().into(),
        None => own,
    })
}

/// Returns the first option that asks for addresses other than the pod CIDR `own`, formatted for
/// the user.
fn refused_option(request: &PoolRequest, own: IpNetwork) -> Option<String> {
    // Allow 0.0.0.0/0, which the driver itself hands out to user-defined networks.
    if let Some(pool) = request.pool
        && pool != own
        && pool.prefix() > 0
    {
        return Some(format!("`--subnet {pool}`, unlike {own},"));
    }
    if let Some(range) = request.sub_pool {
        return Some(format!("`--ip-range {range}`"));
    }
    let key = request.options.keys().next()?;
    Some(format!("`--ipam-opt {key:?}`"))
}

/// Whether one of the host's name servers is in `cidr`.
fn contains_name_server(cidr: IpNetwork) -> bool {
    configured_servers()
        .iter()
        .any(|server| cidr.contains(server.ip()))
}

/// Creates the network `heddle` with the pod CIDRs of the node. The CIDRs only serve `--ip` and
/// `docker network inspect`: addresses and gateways always come from the plugins.
pub async fn create(api: &Api, cidrs: &[IpNetwork]) -> Result<(), Error> {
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
    api.post("/networks/create", &network).await
}

/// Creates a user-defined network, as `docker network create` would. `ports` is the value of the
/// driver's `ports` option.
pub async fn create_network(name: &str, access: Access, ports: Option<&str>) -> Result<(), Error> {
    let options = BTreeMap::from_iter(ports.map(|ports| (PORTS_OPTION, ports)));
    let network = json!({
        "Name": name,
        "CheckDuplicate": true,
        "Driver": NAME,
        "Internal": access == Access::Internal,
        "IPAM": {"Driver": NAME},
        "Options": options,
    });
    Api::local().post("/networks/create", &network).await
}

pub async fn all(api: &Api) -> Result<Vec<Network>, Error> {
    Ok(api.get("/networks").await?.unwrap_or_default())
}

/// The names of the user-defined networks that use other drivers.
pub async fn foreign_names(api: &Api) -> Result<Vec<String>, Error> {
    let all = all(api).await?;
    let is_built_in = |name: &String| ["bridge", "host", "none"].contains(&name.as_str());
    let foreign = all.into_iter().filter(|network| network.driver != NAME);
    Ok(foreign
        .map(|it| it.name)
        .filter(|it| !is_built_in(it))
        .collect())
}

/// Removes all networks of the driver. Returns whether there was one.
pub async fn remove(api: &Api) -> Result<bool, Error> {
    let mut all = all(api).await?;
    all.retain(|network| network.driver == NAME);
    for network in &all {
        api.delete(&format!("/networks/{}", network.id)).await?;
    }
    Ok(!all.is_empty())
}
