//! The Services of this node: their section of the status document, and the listing of
//! `GET /services` and `heddle services --json`.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use base::Protocol;
use feature_types::services::TrafficPolicy;
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use super::EgressAddress;

/// The Services that this node implements.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ServicesState {
    /// Whether the kernel's table has the last known Services.
    pub in_force: bool,
    /// The number of Services with a ClusterIP.
    pub services: usize,
    /// The number of served combinations of an address, a protocol and a port.
    pub frontends: usize,
    /// The number of those that have no endpoint for the pods of this node.
    pub frontends_without_endpoints: usize,
    /// The number of endpoints that are ready, or terminating but serving, counted for each port
    /// and family of a Service.
    pub endpoints: usize,
    /// The number of parts of Services that cannot be served.
    pub problems: usize,
}

impl fmt::Display for ServicesState {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let state = if self.in_force { "" } else { "not " };
        write!(
            f,
            "{} {state}applied, {} frontends, {} endpoints",
            self.services, self.frontends, self.endpoints
        )?;
        if self.problems > 0 {
            write!(f, ", {} problems", self.problems)?;
        }
        Ok(())
    }
}

/// One page of the listing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePage {
    /// Sorted by name.
    pub services: Vec<ListedService>,
    /// The `after` parameter for the next page, if there may be one.
    pub next: Option<String>,
}

/// A Service with a ClusterIP, as this node serves it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ListedService {
    /// `NAMESPACE/NAME`.
    pub name: String,
    /// `internalTrafficPolicy`: `Cluster` or `Local`.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub internal_policy: TrafficPolicy,
    /// `externalTrafficPolicy`: `Cluster` or `Local`.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub external_policy: TrafficPolicy,
    /// The timeout of `sessionAffinity: ClientIP` in seconds.
    pub affinity_s: Option<u32>,
    /// `loadBalancerSourceRanges`; null if all clients are allowed.
    #[cfg_attr(feature = "schemas", schemars(with = "Option<Vec<String>>"))]
    pub source_ranges: Option<Vec<IpNetwork>>,
    /// `healthCheckNodePort`.
    pub health_check_port: Option<u16>,
    /// The addresses of its load balancer, and its `externalIPs`.
    pub external_addresses: Vec<ExternalAddress>,
    /// The addresses from which its pods connect to the outside; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub egress_addresses: Vec<EgressAddress>,
    /// The CIDRs that its pods reach without an egress address; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<String>"))]
    pub egress_exclude: Vec<IpNetwork>,
    /// The Service's ports.
    pub ports: Vec<ListedPort>,
    /// Whether it is so large that further ports or endpoints are not listed.
    pub is_truncated: bool,
    /// The parts that cannot be served.
    pub problems: Vec<ListedProblem>,
}

/// An address for clients outside the cluster, and who attracts its packets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ExternalAddress {
    /// The address.
    pub address: IpAddr,
    /// The BGP peers to which this node announces it.
    pub bgp_peers: Vec<IpAddr>,
    /// Who answers ARP or NDP requests for it, such as a node's name or `nobody`; null unless its
    /// pool has `announce = "layer2"`.
    pub holder: Option<String>,
    /// The holder, if it is a node.
    pub node: Option<String>,
}

/// A port of a Service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ListedPort {
    /// Empty if it has none.
    pub name: String,
    /// The port's number.
    pub port: u16,
    /// `TCP`, `UDP` or `SCTP`.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub protocol: Protocol,
    /// Where clients reach it.
    pub frontends: Vec<ListedFrontend>,
    /// The port's endpoints on all nodes.
    pub endpoints: Vec<ListedEndpoint>,
}

/// An address and a port that this node translates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ListedFrontend {
    /// The address and port.
    pub address: SocketAddr,
    /// `ClusterIP`, `NodePort`, `LoadBalancer` or `ExternalIP`.
    pub kind: String,
    /// The number of endpoints among which pods and this node choose.
    pub endpoints: usize,
    /// With `externalTrafficPolicy: Local`, the number for other clients.
    pub external_endpoints: Option<usize>,
}

/// An endpoint of a port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ListedEndpoint {
    /// The address and the target port.
    pub address: SocketAddr,
    /// The endpoint's node.
    pub node: Option<String>,
    /// The endpoint's conditions.
    pub state: EndpointState,
    /// Why no frontend of this node sends new connections to it; null if one does.
    pub unused: Option<String>,
}

/// The conditions of an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum EndpointState {
    /// The endpoint is ready.
    Ready,
    /// The endpoint's pod is being deleted. While it is serving, it is used if no endpoint is
    /// ready.
    Terminating,
    /// The endpoint's pod has not passed the readiness probe.
    NotReady,
}

impl fmt::Display for EndpointState {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Self::Ready => "ready",
            Self::Terminating => "terminating",
            Self::NotReady => "not ready",
        })
    }
}

/// A part of a Service that cannot be served.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ListedProblem {
    /// What is left out, and why.
    pub text: String,
    /// What the owner of the Service can do.
    pub remedy: String,
}
