//! Docker's plugin calls, as specified in libnetwork's `docs/remote.md` and `docs/ipam.md`. Fields
//! that the driver doesn't use are ignored.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::str::FromStr;

use base::nullable;
use cni::networks::Networks;
use ipnetwork::IpNetwork;
use netlink::Mac;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::from_slice;

use super::error::Error;

/// The name of both drivers, of their address space and of the network.
pub const NAME: &str = "heddle";
/// The IPAM option that marks the network which the driver has created.
pub const MANAGED: &str = "dev.heddle.managed";
/// Network option that sets the cluster-wide name, if it should differ from the name in Docker.
pub const NAME_OPTION: &str = "name";
pub const CHANGE_PORTS: &str = "/Heddle.ChangePorts";
/// Id prefix for pools that aren't [`MANAGED`].
const USER_POOL: &str = "user/";
/// Maximum size of a call or an API response. A call that publishes every port is 8 MB.
pub const MAX_MESSAGE: usize = 16 << 20;
/// With more published ports, the cached result of an endpoint could exceed the size limit of its
/// file.
pub const MAX_PORTS: usize = 8192;

/// A call from Docker, identified by its HTTP path.
#[derive(Debug)]
pub enum Call {
    Activate,
    NetworkCapabilities,
    IpamCapabilities,
    AddressSpaces,
    RequestPool(PoolRequest),
    ReleasePool(PoolRelease),
    CreateNetwork(NewNetwork),
    DeleteNetwork(NetworkId),
    RequestAddress(AddressRequest),
    ReleaseAddress(AddressRequest),
    CreateEndpoint(NewEndpoint),
    Join(Join),
    EndpointInfo(EndpointId),
    DeleteEndpoint(EndpointId),
    /// Not Docker's call, but that of `heddle networks create`.
    ChangePorts(PortChange),
    /// A call that needs no action, and whose response is empty.
    Notice,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PoolRequest {
    #[serde(default, deserialize_with = "optional")]
    pub pool: Option<IpNetwork>,
    /// The range of `--ip-range`.
    #[serde(default, deserialize_with = "optional")]
    pub sub_pool: Option<IpNetwork>,
    #[serde(default, rename = "V6")]
    pub is_ipv6: bool,
    #[serde(default, deserialize_with = "nullable")]
    pub options: serde_json::Map<String, serde_json::Value>,
}

#[derive(Debug, Deserialize)]
pub struct PoolRelease {
    #[serde(rename = "PoolID", deserialize_with = "parsed")]
    pub pool: PoolId,
}

#[derive(Debug, Deserialize)]
pub struct NewNetwork {
    #[serde(rename = "NetworkID", default)]
    pub id: String,
    #[serde(rename = "IPv4Data", default, deserialize_with = "nullable")]
    pub ipv4_pools: Vec<Pool>,
    #[serde(rename = "IPv6Data", default, deserialize_with = "nullable")]
    pub ipv6_pools: Vec<Pool>,
    #[serde(rename = "Options", default, deserialize_with = "nullable")]
    pub options: NetworkOptions,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct NetworkOptions {
    /// The options of `--opt`.
    #[serde(rename = "com.docker.network.generic", deserialize_with = "nullable")]
    pub generic: BTreeMap<String, String>,
    #[serde(rename = "com.docker.network.internal")]
    pub is_internal: bool,
}

#[derive(Debug, Deserialize)]
pub struct NetworkId {
    #[serde(rename = "NetworkID", default)]
    pub id: String,
}

/// The new definition of the Docker network with this id.
#[derive(Debug, Deserialize, Serialize)]
pub struct PortChange {
    pub id: String,
    pub networks: Networks,
}

/// A pool id. Docker stores it, so it distinguishes the `heddle` network from the others even if
/// the driver has lost its files.
#[derive(Clone, Copy, Debug)]
pub struct PoolId {
    pub cidr: IpNetwork,
    pub is_of_user: bool,
}

impl PoolId {
    /// The id of a user-defined network's IPv4 pool. `number` is encoded as an IPv4 address, so
    /// that all pool ids have the format of a CIDR.
    pub fn numbered(number: u32) -> Self {
        let address = IpAddr::from(Ipv4Addr::from_bits(number));
        Self {
            cidr: address.into(),
            is_of_user: true,
        }
    }
}

impl Display for PoolId {
    fn fmt(&self, f: &mut Formatter) -> fmt::Result {
        let prefix = if self.is_of_user { USER_POOL } else { "" };
        write!(f, "{prefix}{}", self.cidr)
    }
}

impl FromStr for PoolId {
    type Err = ipnetwork::IpNetworkError;

    fn from_str(id: &str) -> Result<Self, Self::Err> {
        let cidr = id.strip_prefix(USER_POOL);
        Ok(Self {
            cidr: cidr.unwrap_or(id).parse()?,
            is_of_user: cidr.is_some(),
        })
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Pool {
    pub address_space: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AddressRequest {
    #[serde(rename = "PoolID", deserialize_with = "parsed")]
    pub pool: PoolId,
    #[serde(default, deserialize_with = "optional")]
    pub address: Option<IpAddr>,
    #[serde(default, deserialize_with = "nullable")]
    pub options: AddressOptions,
}

#[derive(Debug, Default, Deserialize)]
pub struct AddressOptions {
    /// Present if the address is for an endpoint, not for a gateway.
    #[serde(rename = "com.docker.network.endpoint.macaddress")]
    #[serde(default, deserialize_with = "optional")]
    pub mac: Option<Mac>,
    /// The container's name. Docker sends it since version 29.
    #[serde(rename = "com.docker.network.endpoint.name")]
    #[serde(default, deserialize_with = "optional")]
    pub name: Option<String>,
}

#[derive(Debug, Deserialize)]
pub struct EndpointId {
    #[serde(rename = "EndpointID")]
    pub id: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NewEndpoint {
    #[serde(rename = "EndpointID")]
    pub id: String,
    #[serde(rename = "NetworkID", default)]
    pub network_id: String,
    pub interface: EndpointInterface,
    #[serde(default, deserialize_with = "nullable")]
    pub options: EndpointOptions,
}

#[derive(Debug, Default, Deserialize)]
pub struct EndpointOptions {
    /// The servers of `--dns`, or else of daemon.json.
    #[serde(rename = "com.docker.network.endpoint.dnsservers")]
    #[serde(default, deserialize_with = "nullable")]
    pub name_servers: Vec<String>,
    /// Docker's own options, and those of `--driver-opt`.
    #[serde(flatten)]
    pub others: BTreeMap<String, IgnoredAny>,
}

impl EndpointOptions {
    /// Whether the user has chosen the MAC.
    pub fn has_mac(&self) -> bool {
        self.others
            .contains_key("com.docker.network.endpoint.macaddress")
    }

    /// Refuses an interface name and the options of `--driver-opt`. Docker applies its other
    /// options itself, such as the sysctls of the interface.
    pub fn validate(&self) -> Result<(), Error> {
        if self
            .others
            .contains_key("com.docker.network.endpoint.ifname")
        {
            return Err(Error::InterfaceName);
        }
        let unknown = self
            .others
            .keys()
            .find(|key| !key.starts_with("com.docker."));
        unknown.map_or(Ok(()), |key| Err(Error::UnknownOption(key.clone())))
    }
}

#[derive(Debug, Deserialize)]
pub struct EndpointInterface {
    #[serde(rename = "MacAddress", deserialize_with = "parsed")]
    pub mac: Mac,
    #[serde(rename = "Address", default, deserialize_with = "optional")]
    pub ipv4: Option<IpNetwork>,
    #[serde(rename = "AddressIPv6", default, deserialize_with = "optional")]
    pub ipv6: Option<IpNetwork>,
}

#[derive(Debug, Deserialize)]
pub struct Join {
    #[serde(rename = "EndpointID")]
    pub id: String,
    /// The path of the container's network namespace, which need not exist yet.
    #[serde(rename = "SandboxKey")]
    pub sandbox: PathBuf,
    #[serde(rename = "Options", default, deserialize_with = "nullable")]
    pub options: PublicationOptions,
}

#[derive(Debug, Default, Deserialize)]
pub struct PublicationOptions {
    #[serde(rename = "com.docker.network.portmap")]
    #[serde(default, deserialize_with = "nullable")]
    pub ports: Vec<IgnoredAny>,
    #[serde(rename = "com.docker.network.endpoint.exposedports")]
    #[serde(default, deserialize_with = "nullable")]
    exposed: Vec<IgnoredAny>,
}

impl PublicationOptions {
    pub fn has_ports(&self) -> bool {
        !self.ports.is_empty() || !self.exposed.is_empty()
    }
}

impl Call {
    /// Parses the body of the call with this HTTP path; `None` for an unknown path.
    pub fn parse(path: &str, body: &[u8]) -> serde_json::Result<Option<Self>> {
        Ok(Some(match path {
            "/Plugin.Activate" => Self::Activate,
            "/NetworkDriver.GetCapabilities" => Self::NetworkCapabilities,
            "/IpamDriver.GetCapabilities" => Self::IpamCapabilities,
            "/IpamDriver.GetDefaultAddressSpaces" => Self::AddressSpaces,
            "/IpamDriver.RequestPool" => Self::RequestPool(from_slice(body)?),
            "/NetworkDriver.CreateNetwork" => Self::CreateNetwork(from_slice(body)?),
            "/NetworkDriver.DeleteNetwork" => Self::DeleteNetwork(from_slice(body)?),
            "/IpamDriver.RequestAddress" => Self::RequestAddress(from_slice(body)?),
            "/IpamDriver.ReleaseAddress" => Self::ReleaseAddress(from_slice(body)?),
            "/NetworkDriver.CreateEndpoint" => Self::CreateEndpoint(from_slice(body)?),
            "/NetworkDriver.Join" => Self::Join(from_slice(body)?),
            "/NetworkDriver.DeleteEndpoint" => Self::DeleteEndpoint(from_slice(body)?),
            "/IpamDriver.ReleasePool" => Self::ReleasePool(from_slice(body)?),
            "/NetworkDriver.EndpointOperInfo" => Self::EndpointInfo(from_slice(body)?),
            CHANGE_PORTS => Self::ChangePorts(from_slice(body)?),
            "/NetworkDriver.Leave"
            | "/NetworkDriver.ProgramExternalConnectivity"
            | "/NetworkDriver.RevokeExternalConnectivity"
            | "/NetworkDriver.DiscoverNew"
            | "/NetworkDriver.DiscoverDelete" => Self::Notice,
            _ => return Ok(None),
        }))
    }
}

/// Parses a string, or returns `None` for an empty one: Go encodes a missing address in that way.
pub fn optional<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    let text: String = nullable(deserializer)?;
    if text.is_empty() {
        return Ok(None);
    }
    text.parse().map(Some).map_err(de::Error::custom)
}

fn parsed<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(
    deserializer: D,
) -> Result<T, D::Error> {
    optional(deserializer)?.ok_or_else(|| de::Error::custom("an address is empty"))
}

/// Parses a call: its path in the first line, then its body.
#[cfg(any(test, feature = "fuzzing"))]
pub fn fuzz(bytes: &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let path = String::from_utf8_lossy(parts.next().unwrap_or_default());
    // We only care about panics.
    let _ = Call::parse(&path, parts.next().unwrap_or_default());
}
