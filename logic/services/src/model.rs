//! The inputs of the compiler.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

pub use base::Protocol;
pub use feature_types::services::TrafficPolicy;
use ipnetwork::IpNetwork;

/// `NAMESPACE/NAME`.
pub type Key = Arc<str>;

/// A Service port or an EndpointSlice port. The two are matched by name and protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortSpec {
    /// The name; empty if the Service has only one port.
    pub name: Box<str>,
    pub protocol: Protocol,
    pub number: u16,
}

/// An element of `spec.ports`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServicePort {
    /// The port at the Service's addresses.
    pub port: PortSpec,
    /// The port at the addresses of all nodes.
    pub node_port: Option<u16>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Service {
    /// `metadata.uid`, to which the Service's Events refer.
    pub uid: Box<str>,
    /// Whether the Service has the label `service.kubernetes.io/service-proxy-name`.
    pub is_for_other_proxy: bool,
    /// `creationTimestamp`. Sorting the strings sorts by time.
    pub created: Box<str>,
    /// The ClusterIPs, at most one of each family.
    pub cluster_ips: Box<[IpAddr]>,
    pub external_ips: Box<[IpAddr]>,
    /// The addresses in the status, except those with `ipMode: Proxy`.
    pub load_balancer_ips: Box<[IpAddr]>,
    /// The addresses with `ipMode: Proxy`, which nodes do not translate.
    pub proxied_ips: Box<[IpAddr]>,
    /// `loadBalancerSourceRanges` without host bits; `None` if all clients are allowed.
    pub source_ranges: Option<Box<[IpNetwork]>>,
    pub ports: Box<[ServicePort]>,
    /// The traffic policy for ClusterIPs.
    pub internal_policy: TrafficPolicy,
    /// The traffic policy for all other frontends.
    pub external_policy: TrafficPolicy,
    /// The timeout of `sessionAffinity: ClientIP` in seconds.
    pub affinity: Option<u32>,
    /// `healthCheckNodePort`.
    pub health_check_port: Option<u16>,
}

impl Service {
    /// The load balancer addresses in the status, whatever their `ipMode`.
    pub fn assigned_ips(&self) -> impl Iterator<Item = IpAddr> + Clone {
        self.load_balancer_ips
            .iter()
            .chain(&self.proxied_ips)
            .copied()
    }

    /// The addresses of all kinds.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + Clone {
        self.cluster_ips
            .iter()
            .chain(&self.external_ips)
            .copied()
            .chain(self.assigned_ips())
    }
}

/// An EndpointSlice with IP addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slice {
    pub service: Key,
    /// The ports, which apply to every endpoint in the slice.
    pub ports: Box<[PortSpec]>,
    /// The valid endpoints.
    pub endpoints: Box<[Endpoint]>,
    /// The first address that is malformed, is not a host address, or doesn't match the slice's
    /// family.
    pub invalid: Option<Box<str>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The first of the endpoint's addresses.
    pub address: IpAddr,
    pub is_ready: bool,
    pub is_serving: bool,
    pub is_terminating: bool,
    /// `nodeName`.
    pub node: Option<Box<str>>,
    /// `hints.forNodes`.
    pub for_nodes: Box<[Box<str>]>,
    /// `hints.forZones`.
    pub for_zones: Box<[Box<str>]>,
}

impl Endpoint {
    /// Whether the endpoint is terminating but serving. Such endpoints are used while none is
    /// ready.
    pub fn is_draining(&self) -> bool {
        self.is_serving && self.is_terminating
    }
}

/// This node and its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Environment {
    /// The name of this node.
    pub node: String,
    /// The node's label `topology.kubernetes.io/zone`.
    pub zone: Option<String>,
    /// The first address of each type and family in the Node object.
    pub node_addresses: Vec<IpAddr>,
    /// The node's addresses at which NodePorts are served; `None` means `node_addresses`.
    pub node_port_addresses: Option<Vec<IpAddr>>,
    /// The subnets of the node's interfaces.
    pub subnets: Vec<IpNetwork>,
    pub pod_cidrs: Vec<IpNetwork>,
    /// The ranges of all pods.
    pub cluster_cidrs: Vec<IpNetwork>,
    /// The ranges of ClusterIPs.
    pub service_cidrs: Vec<IpNetwork>,
    /// The ranges of external addresses that the nodes announce by BGP.
    pub announced: Vec<IpNetwork>,
    /// The addresses of all nodes.
    pub all_node_addresses: BTreeSet<IpAddr>,
    /// The allowed ranges for `externalIPs`. Addresses outside these ranges are not served.
    pub external_ip_ranges: Vec<IpNetwork>,
    /// The addresses at which this node reaches API servers. No Service may redirect them
    /// elsewhere.
    pub api_servers: BTreeSet<SocketAddr>,
    /// The current endpoints of `default/kubernetes`, which the compiler takes from their slice.
    pub api_endpoints: BTreeSet<SocketAddr>,
}

impl Environment {
    /// Whether an address belongs to a node or an API server, or is in one of this node's subnets.
    /// A ServiceCIDR can cover such addresses by mistake.
    pub fn may_be_host(&self, address: IpAddr) -> bool {
        self.all_node_addresses.contains(&address)
            || self.has_api_server_at(address)
            || within(&self.subnets, address)
    }

    pub(crate) fn has_api_server_at(&self, address: IpAddr) -> bool {
        let mut servers = self.api_servers.iter().chain(&self.api_endpoints);
        servers.any(|server| server.ip() == address)
    }

    /// The addresses at which the NodePorts of a Service are served.
    pub(crate) fn node_port_addresses(&self, service: &Service) -> &[IpAddr] {
        if service.ports.iter().all(|port| port.node_port.is_none()) {
            return &[];
        }
        self.node_port_addresses
            .as_ref()
            .unwrap_or(&self.node_addresses)
    }

    /// Whether a client is a pod or this node. Such clients use all endpoints even with
    /// `externalTrafficPolicy: Local`.
    pub fn is_inside(&self, client: IpAddr) -> bool {
        within(&self.cluster_cidrs, client) || self.node_addresses.contains(&client)
    }
}

/// The part of a key before the slash; empty without a slash.
pub fn namespace_of(key: &str) -> &str {
    key.split_once('/').unwrap_or_default().0
}

/// Inserts or removes a value, and returns the previous one.
pub(crate) fn replace<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) -> Option<V> {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    }
}

pub fn within(ranges: &[IpNetwork], address: IpAddr) -> bool {
    ranges.iter().any(|range| range.contains(address))
}

/// Whether `address` can be another host's unicast address.
pub fn is_host(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(v4) => v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.to_ipv4_mapped().is_some(),
    };
    !is_special && !address.is_unspecified() && !address.is_loopback() && !address.is_multicast()
}
