//! The state of an endpoint. It is kept in the cached result of its attachment, so that DEL and GC of any runtime remove it.

use std::net::IpAddr;
use std::path::PathBuf;

use cni::networks::Networks;
use cni::runtime::{Conflist, Runtime, RuntimeConf};
use cni::{AddResult, Attachment, IpConfig, identity};
use ipam::{Lease, Owner};
use itertools::Itertools;
use netlink::Mac;
use netlink::netns::Netns;
use nix::net::if_::if_nametoindex;
use serde::{Deserialize, Serialize};

use super::protocol::PoolId;

/// The key of [`Details`] among the capability arguments. No plugin declares it.
const DETAILS: &str = "dev.heddle.docker";
/// The argument from which `heddle pods` and `heddle trace` take the name.
const NAME_ARG: &str = "K8S_POD_NAME";
/// The start of the container id of each endpoint.
pub const ID_PREFIX: &str = "docker-";

/// The attachment of a container. Its identity is the MAC, the only value that Docker passes with the requests for both addresses
/// and with CreateEndpoint.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub conf: RuntimeConf,
    pub result: AddResult,
    pub details: Details,
}

/// What Docker's calls have added.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Details {
    /// Docker's id; `None` before CreateEndpoint.
    pub id: Option<String>,
    /// False if Docker's network lacks `--ipv6`, or is older than the IPv6 CIDR of the node.
    pub has_ipv6: bool,
    pub sandbox: Option<PathBuf>,
    /// The servers of `--dns`, or of `dns` in daemon.json. `None` if the driver of 8ead46c2 has created the endpoint.
    pub dns: Option<Vec<IpAddr>>,
    /// Whether its addresses are from the pool of a network that a user has created.
    pub is_of_user: bool,
    /// Docker's id of such a network, from CreateEndpoint on.
    pub network_id: Option<String>,
    /// The one network of the cluster for which that stands.
    pub networks: Networks,
    /// Whether the container had another endpoint when this one joined it.
    pub is_additional: bool,
}

impl Endpoint {
    /// A new endpoint that requests these addresses.
    pub fn new(mac: Mac, pool: PoolId, addresses: &[IpAddr]) -> Self {
        let mut args = vec![
            ("IgnoreUnknown".to_owned(), "1".to_owned()),
            ("MAC".to_owned(), mac.to_string()),
        ];
        if !addresses.is_empty() {
            args.push(("IP".to_owned(), addresses.iter().join(",")));
        }
        Self {
            conf: RuntimeConf {
                attachment: attachment(mac),
                args,
                ..RuntimeConf::default()
            },
            result: AddResult::default(),
            details: Details {
                is_of_user: pool.is_of_user,
                ..Details::default()
            },
        }
    }

    /// All endpoints of this node.
    pub fn all(runtime: &Runtime, list: &Conflist) -> Vec<Self> {
        let mut cached = runtime.attachments(&list.name);
        cached.retain(|conf| conf.attachment.container_id.starts_with(ID_PREFIX));
        let endpoints = cached.into_iter().filter_map(|conf| {
            let details = conf.capability_args.get(DETAILS);
            let details = details.and_then(|details| Details::deserialize(details).ok());
            Some(Self {
                result: runtime.cached_result(list, &conf).ok()??,
                details: details.unwrap_or_default(),
                conf,
            })
        });
        endpoints.collect()
    }

    pub fn save(&self, runtime: &Runtime, list: &Conflist) -> cni::Result<()> {
        let mut conf = self.conf.clone();
        let details = serde_json::json!(self.details);
        conf.capability_args.insert(DETAILS.to_owned(), details);
        runtime.update_cache(list, &conf, &self.result)
    }

    pub fn has_mac(&self, mac: Mac) -> bool {
        self.conf.attachment == attachment(mac)
    }

    pub fn has_id(&self, id: &str) -> bool {
        self.details.id.as_deref() == Some(id)
    }

    /// All leased addresses.
    pub fn leased(&self) -> impl Iterator<Item = IpAddr> {
        self.result.ips.iter().map(|ip| ip.address.ip())
    }

    pub fn lease(&self, address: IpAddr) -> Lease {
        Lease {
            address,
            owner: Some(Owner(self.conf.attachment.clone())),
        }
    }

    /// The addresses that Docker configures.
    pub fn ips(&self) -> impl Iterator<Item = &IpConfig> {
        let ips = self.result.ips.iter();
        ips.filter(|ip| ip.address.is_ipv4() || self.details.has_ipv6)
    }

    /// The daemon's DNS server for one of these addresses; `None` if names are off.
    pub fn name_server(&self, ip: &IpConfig) -> Option<IpAddr> {
        let servers = &self.result.dns.nameservers;
        ip.gateway.filter(|it| servers.contains(&it.to_string()))
    }

    /// The addresses from which, and the servers to which, the forwarded queries are to go. There are none for a container that runs its
    /// own name server: that server would pass the mark on.
    pub fn name_servers(&self) -> Vec<(IpAddr, IpAddr)> {
        let chosen = self.details.dns.as_ref();
        if chosen.is_none_or(|servers| servers.iter().any(IpAddr::is_loopback)) {
            return Vec::new();
        }
        self.ips()
            .filter_map(|ip| Some((ip.address.ip(), self.name_server(ip)?)))
            .collect()
    }

    /// The container's network namespace, while it exists.
    pub fn sandbox(&self) -> Option<Netns> {
        Netns::open(self.details.sandbox.as_ref()?).ok()
    }

    /// Whether the host end of its veth pair exists.
    pub fn has_link(&self) -> bool {
        if_nametoindex(identity::host_link_name(&self.conf.attachment).as_str()).is_ok()
    }

    /// A name relative to the cluster's domain. `--hostname` often has that domain.
    pub fn without_domain<'a>(&self, name: &'a str) -> &'a str {
        let mut domains = self.result.dns.search.iter();
        let relative = domains.find_map(|domain| name.strip_suffix(domain)?.strip_suffix('.'));
        relative.unwrap_or(name)
    }

    /// The name of the container end until Docker renames it. It has 15 bytes, the maximum.
    pub fn link_name(&self) -> String {
        let id = &self.conf.attachment.container_id;
        id.replacen(ID_PREFIX, "dkr", 1)
    }

    /// The name of the container, once it is known.
    pub fn name(&self) -> Option<&str> {
        let name = self.conf.args.iter().find(|(key, _)| key == NAME_ARG);
        name.map(|(_, name)| name.as_str())
    }

    pub fn set_name(&mut self, name: &str) {
        self.conf.args.retain(|(key, _)| key != NAME_ARG);
        self.conf.args.push((NAME_ARG.to_owned(), name.to_owned()));
    }
}

fn attachment(mac: Mac) -> Attachment {
    Attachment {
        container_id: format!("{ID_PREFIX}{}", mac.to_string().replace(':', "")),
        ifname: "eth0".to_owned(),
    }
}
