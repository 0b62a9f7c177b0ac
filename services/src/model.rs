//! The inputs of the compiler. Their serialized form is stored on disk.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

pub use inet::Protocol;
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

/// `NAMESPACE/NAME`.
pub type Key = Arc<str>;

/// `internalTrafficPolicy` or `externalTrafficPolicy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrafficPolicy {
    /// Endpoints on all nodes.
    #[default]
    Cluster,
    /// Only endpoints on this node.
    Local,
}

/// A port of a Service or of a slice. Name and protocol link the two.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    /// Empty if the Service has only one.
    pub name: Box<str>,
    /// Its protocol.
    pub protocol: Protocol,
    /// Its number.
    pub number: u16,
}

/// An element of `spec.ports`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePort {
    /// The port at the Service's addresses.
    pub port: Port,
    /// The port at the addresses of all nodes.
    pub node_port: Option<u16>,
}

/// A Service that has a ClusterIP and belongs to no other proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Service {
    /// `creationTimestamp`, whose text sorts by time.
    pub created: Box<str>,
    /// At most one of each family.
    pub cluster_ips: Box<[IpAddr]>,
    /// `externalIPs`.
    pub external_ips: Box<[IpAddr]>,
    /// The addresses in its status, except those with `ipMode: Proxy`.
    pub load_balancer_ips: Box<[IpAddr]>,
    /// `loadBalancerSourceRanges` without host bits; `None` if all clients are allowed.
    pub source_ranges: Option<Box<[IpNetwork]>>,
    /// Its ports.
    pub ports: Box<[ServicePort]>,
    /// For ClusterIPs.
    pub internal_policy: TrafficPolicy,
    /// For all other frontends.
    pub external_policy: TrafficPolicy,
    /// The timeout of `sessionAffinity: ClientIP` in seconds.
    pub affinity: Option<u32>,
    /// `healthCheckNodePort`.
    pub health_check_port: Option<u16>,
}

/// An EndpointSlice with IP addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slice {
    /// The Service to which it belongs.
    pub service: Key,
    /// The ports of all its endpoints.
    pub ports: Box<[Port]>,
    /// Its valid endpoints.
    pub endpoints: Box<[Endpoint]>,
    /// The first address that is malformed, not one of a host, or of another family than the slice.
    pub invalid: Option<Box<str>>,
}

/// An endpoint of a slice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// The first of its addresses.
    pub address: IpAddr,
    /// `conditions.ready`.
    pub is_ready: bool,
    /// `conditions.serving`.
    pub is_serving: bool,
    /// `conditions.terminating`.
    pub is_terminating: bool,
    /// `nodeName`.
    pub node: Option<Box<str>>,
    /// `hints.forNodes`.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub for_nodes: Box<[Box<str>]>,
    /// `hints.forZones`.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub for_zones: Box<[Box<str>]>,
}

/// This node and its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Environment {
    /// The name of this node.
    pub node: String,
    /// Its label `topology.kubernetes.io/zone`.
    pub zone: Option<String>,
    /// Its addresses at which NodePorts are served.
    pub node_addresses: Vec<IpAddr>,
    /// Its pod CIDRs.
    pub pod_cidrs: Vec<IpNetwork>,
    /// The ranges of all pods.
    pub cluster_cidrs: Vec<IpNetwork>,
    /// The ranges of ClusterIPs.
    pub service_cidrs: Vec<IpNetwork>,
    /// The ranges of external addresses that the nodes attract. Their other ports are refused, because packets to them would loop.
    pub announced: Vec<IpNetwork>,
    /// The addresses of all nodes, which no Service can have.
    pub all_node_addresses: BTreeSet<IpAddr>,
}

impl Environment {
    /// Whether a client is a pod or this node, which use all endpoints despite `externalTrafficPolicy: Local`.
    pub fn is_inside(&self, client: IpAddr) -> bool {
        within(&self.cluster_cidrs, client) || self.node_addresses.contains(&client)
    }
}

pub(crate) fn within(ranges: &[IpNetwork], address: IpAddr) -> bool {
    ranges.iter().any(|range| range.contains(address))
}

/// Whether packets can be sent to this address of another host.
pub(crate) fn is_host(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(v4) => v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.to_ipv4_mapped().is_some(),
    };
    !is_special && !address.is_unspecified() && !address.is_loopback() && !address.is_multicast()
}
