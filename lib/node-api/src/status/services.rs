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
    /// Whether the last known Services are applied in the kernel.
    pub in_force: bool,
    /// The number of Services with a ClusterIP.
    pub services: usize,
    /// The number of frontends: the combinations of address, protocol and port that this node
    /// serves.
    pub frontends: usize,
    /// The number of frontends that have no endpoint for this node's pods.
    pub frontends_without_endpoints: usize,
    /// The number of endpoints that are ready, or terminating but serving, counted once per Service
    /// port and address family.
    pub endpoints: usize,
    /// The number of problems that keep part of a Service from being served.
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
    /// The Service's load balancer addresses and `externalIPs`.
    pub external_addresses: Vec<ExternalAddress>,
    /// The source addresses that the Service's pods use for outbound connections; omitted if there
    /// are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub egress_addresses: Vec<EgressAddress>,
    /// Destination CIDRs for which the Service's pods do not use an egress address; omitted if
    /// there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<String>"))]
    pub egress_exclude: Vec<IpNetwork>,
    /// The Service's ports.
    pub ports: Vec<ListedPort>,
    /// Whether some ports or endpoints are left out because the Service is too large.
    pub is_truncated: bool,
    /// The parts of the Service that cannot be served.
    pub problems: Vec<ListedProblem>,
}

/// An address for clients outside the cluster, and how it is announced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ExternalAddress {
    /// The address.
    pub address: IpAddr,
    /// The BGP peers to which this node announces the address.
    pub bgp_peers: Vec<IpAddr>,
    /// Who answers ARP or NDP requests for the address, such as a node's name or `nobody`; null
    /// unless the address's pool has `announce = "layer2"`.
    pub holder: Option<String>,
    /// The holder, if it is a node.
    pub node: Option<String>,
}

/// A port of a Service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ListedPort {
    /// The port's name; empty if the port is unnamed.
    pub name: String,
    /// The port's number.
    pub port: u16,
    /// `TCP`, `UDP` or `SCTP`.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub protocol: Protocol,
    /// The addresses at which clients reach the port.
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
    /// The number of endpoints available to connections from pods and from this node.
    pub endpoints: usize,
    /// With `externalTrafficPolicy: Local`, the number of endpoints available to all other clients.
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
    /// Why no frontend on this node sends new connections to the endpoint; null if one does.
    pub unused: Option<String>,
}

/// The conditions of an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum EndpointState {
    /// The endpoint is ready.
    Ready,
    /// The endpoint's pod is being deleted. While the endpoint is still serving, it is used if no
    /// other endpoint is ready.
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
    /// What the Service's owner can do.
    pub remedy: String,
}
