//! Endpoint state. It's stored with the attachment's cached CNI result, so that any runtime's DEL
//! or GC removes it.

use std::net::IpAddr;
use std::ops::Not;
use std::path::PathBuf;

use base::IpFamily;
use cni::identity::DOCKER_ID_PREFIX;
use cni::networks::Networks;
use cni::runtime::{Conflist, Runtime, RuntimeConf};
use cni::{AddResult, Attachment, IpConfig};
use ipam::{HOLDER_ARG, Lease, Owner};
use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::Mac;
use netlink::netns::Netns;
use node_host::port_mapping::{self, PortMapping};
use node_host::runtime::DOCKER_DETAILS;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::protocol::PoolId;

/// The argument from which `heddle pods` and `heddle trace` take the name.
const NAME_ARG: &str = "K8S_POD_NAME";
/// The argument that requests addresses.
const ADDRESS_ARG: &str = "IP";
const MAC_ARG: &str = "MAC";

/// A container's CNI attachment. It's identified by its MAC, the only value that Docker passes in
/// both address requests and in CreateEndpoint.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub conf: RuntimeConf,
    pub result: AddResult,
    pub details: Details,
}

/// Endpoint details learned from Docker's calls.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Details {
    /// Docker's endpoint id; `None` before CreateEndpoint.
    pub id: Option<String>,
    /// False if Docker's network lacks `--ipv6`, or is older than the IPv6 CIDR of the node.
    /// [`node_host::runtime::is_configured`] reads it too.
    pub has_ipv6: bool,
    /// The conflist's `preferIPv4` at ADD. Later changes don't affect a running container.
    #[serde(skip_serializing_if = "Not::not")]
    pub prefers_ipv4: bool,
    /// The path of the container's network namespace; `None` before Join.
    pub sandbox: Option<PathBuf>,
    /// The servers from `--dns`, or from `dns` in daemon.json. `None` before CreateEndpoint.
    pub dns: Option<Vec<IpAddr>>,
    /// Whether the addresses come from a user-defined network's pool.
    pub is_of_user: bool,
    /// The id of the pool that the addresses come from. Set only in a user-defined network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Whether the user has chosen the MAC. Set by CreateEndpoint.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_mac_fixed: bool,
    /// Docker's id for the user-defined network. Set by CreateEndpoint.
    pub network_id: Option<String>,
    /// The single cluster network that the Docker network maps to.
    pub networks: Networks,
    /// Whether the container had another endpoint when this one joined it.
    pub is_additional: bool,
    /// For an additional endpoint: whether Docker adds its interface.
    pub is_added_by_docker: bool,
    /// Whether the Join response omitted the gateway because the container has exposed or published
    /// ports.
    pub leaves_ports_to_docker: bool,
    /// `None` until the container has started.
    pub description: Option<Description>,
}

/// Endpoint details learned from Docker's API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Description {
    /// Docker's container id.
    pub container: String,
    /// The name of the container, its aliases in this network, its hostname, and its healthy name.
    pub names: Vec<String>,
    /// All of the container's networks, including other drivers'.
    pub docker_networks: Vec<String>,
    /// Whether the user has chosen the container's MAC. This stands in for `is_mac_fixed` in
    /// endpoints that were created by 0.6.0, which did not set that field.
    #[serde(skip_serializing_if = "Not::not")]
    pub has_chosen_mac: bool,
    /// The Compose service, if the container has a writable volume.
    pub service_with_volume: Option<String>,
}

impl Details {
    /// Reads the details from a cached attachment. If they are missing or invalid, the endpoint is
    /// treated as not yet created by Docker.
    fn stored_in(conf: &RuntimeConf) -> Self {
        let Some(stored) = conf.capability_args.get(DOCKER_DETAILS) else {
            return Self::default();
        };
        Self::deserialize(stored).unwrap_or_else(|error| {
            let id = &conf.attachment.container_id;
            warn!(id, %error, "the stored state of an endpoint is invalid");
            Self::default()
        })
    }
}

impl Endpoint {
    pub fn new(mac: Mac, pool: PoolId) -> Self {
        // These become `CNI_ARGS`. Without `IgnoreUnknown`, a plugin rejects the arguments that it
        // does not know.
        let args = vec![
            ("IgnoreUnknown".to_owned(), "1".to_owned()),
            (MAC_ARG.to_owned(), mac.to_string()),
        ];
        Self {
            conf: RuntimeConf {
                attachment: attachment(mac),
                args,
                ..RuntimeConf::default()
            },
            result: AddResult::default(),
            details: Details {
                is_of_user: pool.is_of_user,
                pool: pool.is_of_user.then(|| pool.to_string()),
                ..Details::default()
            },
        }
    }

    /// Reads all endpoints of this node.
    pub fn all(runtime: &Runtime, network: &str) -> Vec<Self> {
        let mut cached = runtime.results(network);
        cached.retain(|(conf, _)| conf.attachment.container_id.starts_with(DOCKER_ID_PREFIX));
        let endpoints = cached.into_iter().map(|(conf, result)| {
            let details = Details::stored_in(&conf);
            Self {
                conf,
                result,
                details,
            }
        });
        endpoints.collect()
    }

    /// Writes the endpoint into the runtime's cache, with `details` as one more capability
    /// argument.
    pub fn save(&self, runtime: &Runtime, list: &Conflist) -> cni::Result<()> {
        let mut conf = self.conf.clone();
        let details = serde_json::json!(self.details);
        conf.capability_args
            .insert(DOCKER_DETAILS.to_owned(), details);
        runtime.update_cache(list, &conf, &self.result)
    }

    /// Whether the driver adds the interface, because the namespace did not exist at Join.
    pub fn is_deferred(&self) -> bool {
        self.details.is_additional && !self.details.is_added_by_docker
    }

    /// Whether Docker has been told the gateways, and so sets and removes the default routes.
    pub fn has_named_gateway(&self) -> bool {
        !self.details.leaves_ports_to_docker && !self.is_deferred()
    }

    /// Whether the interface has an IPv6 address that programs should try last.
    pub fn prefers_ipv4(&self) -> bool {
        self.details.prefers_ipv4 && self.details.has_ipv6
    }

    pub fn has_mac(&self, mac: Mac) -> bool {
        self.conf.attachment == attachment(mac)
    }

    pub fn has_id(&self, id: &str) -> bool {
        self.details.id.as_deref() == Some(id)
    }

    /// Asks ADD to lease these addresses; it still picks freely for other families. An empty list
    /// clears the request.
    pub fn request(&mut self, addresses: &[IpAddr]) {
        let list = (!addresses.is_empty()).then(|| addresses.iter().join(","));
        self.set_arg(ADDRESS_ARG, list);
    }

    /// The addresses that the user has requested with `--ip` and `--ip6`.
    pub fn requested(&self) -> Vec<IpAddr> {
        let list = self.arg(ADDRESS_ARG).unwrap_or_default();
        list.split(',').flat_map(str::parse).collect()
    }

    /// Asks ADD to lease the previous addresses of `holder` (see [`crate::addresses`]). `None`
    /// means that the container is unknown.
    pub fn set_holder(&mut self, holder: Option<String>) {
        self.set_arg(HOLDER_ARG, Some(holder.unwrap_or_default()));
    }

    pub fn mac(&self) -> &str {
        self.arg(MAC_ARG).unwrap_or_default()
    }

    fn arg(&self, key: &str) -> Option<&str> {
        let found = self.conf.args.iter().find(|(known, _)| known == key);
        found.map(|(_, value)| value.as_str())
    }

    fn set_arg(&mut self, key: &str, value: Option<String>) {
        self.conf.args.retain(|(known, _)| known != key);
        self.conf.args.extend(value.map(|it| (key.to_owned(), it)));
    }

    pub fn has_address(&self, address: IpAddr) -> bool {
        self.leased().any(|leased| leased == address)
    }

    pub fn leased(&self) -> impl Iterator<Item = IpAddr> {
        self.result.ips.iter().map(|ip| ip.address.ip())
    }

    pub fn lease(&self, address: IpAddr) -> Lease {
        Lease {
            address,
            owner: Some(Owner(self.conf.attachment.clone())),
        }
    }

    /// The addresses that Docker configures. ADD leases one for each of the node's families, even
    /// if the Docker network has no IPv6.
    pub fn ips(&self) -> impl Iterator<Item = &IpConfig> {
        let ips = self.result.ips.iter();
        ips.filter(|ip| ip.address.is_ipv4() || self.details.has_ipv6)
    }

    pub fn addresses_with_gateways(&self) -> Vec<(IpNetwork, IpAddr)> {
        let pairs = self.ips().filter_map(|ip| Some((ip.address, ip.gateway?)));
        pairs.collect()
    }

    /// The destinations of the routes that ADD returned.
    pub fn destinations(&self) -> impl Iterator<Item = IpNetwork> {
        self.result.routes.iter().map(|route| route.dst)
    }

    /// The address that Docker configures for `family`, if any.
    pub fn address(&self, family: IpFamily) -> Option<IpAddr> {
        let mut addresses = self.ips().map(|ip| ip.address.ip());
        addresses.find(|address| IpFamily::of(*address) == family)
    }

    /// The host ports that `portmap` forwards to this endpoint.
    pub fn mappings(&self) -> Vec<PortMapping> {
        PortMapping::all_of(&self.conf)
    }

    /// Replaces the host ports in the arguments for `portmap`. The caller runs the plugin, and
    /// saves the endpoint.
    pub fn set_mappings(&mut self, mappings: &[PortMapping]) {
        let arguments = &mut self.conf.capability_args;
        arguments.remove(port_mapping::CAPABILITY);
        if !mappings.is_empty() {
            let list = mappings.iter().map(|mapping| mapping.to_argument());
            arguments.insert(port_mapping::CAPABILITY.to_owned(), list.collect());
        }
    }

    /// The daemon's DNS server for an address of the endpoint, which is its gateway; `None` if
    /// names are off.
    pub fn name_server(&self, ip: &IpConfig) -> Option<IpAddr> {
        let servers = &self.result.dns.nameservers;
        ip.gateway
            .filter(|gateway| servers.contains(&gateway.to_string()))
    }

    /// Pairs each of the endpoint's addresses with the daemon's DNS server that should receive its
    /// forwarded queries. Empty if the container's servers are unknown, or if it runs its own name
    /// server, which would pass on the mark set by [`queries`](super::queries).
    pub fn name_servers(&self) -> Vec<(IpAddr, IpAddr)> {
        let chosen = self.details.dns.as_ref();
        if chosen.is_none_or(|servers| servers.iter().any(IpAddr::is_loopback)) {
            return Vec::new();
        }
        self.ips()
            .filter_map(|ip| Some((ip.address.ip(), self.name_server(ip)?)))
            .collect()
    }

    /// Opens the container's network namespace; `None` before Docker has created it, and after
    /// Docker has removed it.
    pub fn sandbox(&self) -> netlink::Result<Option<Netns>> {
        let Some(path) = &self.details.sandbox else {
            return Ok(None);
        };
        match Netns::open(path) {
            Ok(netns) => Ok(Some(netns)),
            Err(error) if error.is_not_netns() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Strips the cluster's domain from `name`. `--hostname` often includes it.
    pub fn without_domain<'a>(&self, name: &'a str) -> &'a str {
        let mut domains = self.result.dns.search.iter();
        let relative = domains.find_map(|domain| name.strip_suffix(domain)?.strip_suffix('.'));
        relative.unwrap_or(name)
    }

    /// The container end's name until Docker renames it. It's 15 bytes long, the kernel's limit.
    pub fn link_name(&self) -> String {
        let id = &self.conf.attachment.container_id;
        id.replacen(DOCKER_ID_PREFIX, "dkr", 1)
    }

    /// The name of the container, once it is known.
    pub fn name(&self) -> Option<&str> {
        self.arg(NAME_ARG)
    }

    /// Sets the description, and its first name as the container's name in `heddle pods`.
    pub fn set_description(&mut self, description: Description) {
        let name = description.names.first().cloned().unwrap_or_default();
        self.set_arg(NAME_ARG, Some(name));
        self.details.description = Some(description);
    }
}

fn attachment(mac: Mac) -> Attachment {
    Attachment {
        container_id: format!("{DOCKER_ID_PREFIX}{}", mac.to_string().replace(':', "")),
        ifname: "eth0".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn namespace_that_cannot_be_opened_differs_from_a_missing_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("netns");
        let mut endpoint = Endpoint::new(Mac::default(), PoolId::numbered(1));
        endpoint.details.sandbox = Some(path.clone());
        assert!(endpoint.sandbox().unwrap().is_none());

        // A link to itself cannot be opened, even by root.
        symlink(&path, &path).unwrap();
        assert!(endpoint.sandbox().is_err());
    }
}
