//! The fields of the API objects that we use, and their conversion to the `model` types.
//!
//! Values are parsed one by one, so an invalid value affects nothing else. The API server validates
//! addresses, ranges, ports and protocols, so unparsable values are simply skipped. Only an invalid
//! endpoint address is reported, as [`Slice::invalid`].
//!
//! The daemon stores the serialized form, which lacks the fields that only the controller and the
//! commands read.

use std::collections::BTreeMap;
use std::net::IpAddr;

use base::IpFamily;
use feature_types::kinds::{Kind, Resource};
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::model::{
    Endpoint, Key, PortSpec, Protocol, Service, ServicePort, Slice, TrafficPolicy, is_host,
};

/// The default and the maximum of `sessionAffinityConfig.clientIP.timeoutSeconds`.
const DEFAULT_AFFINITY_SECONDS: u32 = 10_800;
const MAX_AFFINITY_SECONDS: u32 = 86_400;

/// `v1.Service`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ApiService {
    pub metadata: Metadata,
    pub spec: ServiceSpec,
    pub status: ServiceStatus,
}

/// An entry in a Node's `status.addresses`: an IP address or a name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeAddress {
    #[serde(rename = "type")]
    pub kind: String,
    pub address: String,
}

impl NodeAddress {
    /// The IP address; `None` if the entry is a name or is malformed. The entry's type must be
    /// checked, because a hostname can look like an address.
    pub fn ip(&self) -> Option<IpAddr> {
        match self.kind.as_str() {
            "InternalIP" | "ExternalIP" => self.address.parse().ok(),
            _ => None,
        }
    }
}

/// `discovery.k8s.io/v1.EndpointSlice`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ApiSlice {
    pub metadata: Metadata,
    address_type: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    ports: Option<Vec<ApiPort>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    endpoints: Option<Vec<ApiEndpoint>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    pub namespace: String,
    pub uid: String,
    #[serde(skip_serializing)]
    pub name: String,
    #[serde(skip_serializing)]
    pub resource_version: String,
    #[serde(skip_serializing)]
    pub deletion_timestamp: Option<String>,
    #[serde(skip_serializing)]
    pub annotations: BTreeMap<String, String>,
    #[serde(skip_serializing)]
    pub finalizers: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub creation_timestamp: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    labels: Option<Labels>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Labels {
    #[serde(rename = "kubernetes.io/service-name")]
    #[serde(skip_serializing_if = "Option::is_none")]
    service_name: Option<String>,
    #[serde(rename = "service.kubernetes.io/service-proxy-name")]
    #[serde(skip_serializing_if = "Option::is_none")]
    proxy_name: Option<String>,
    #[serde(rename = "service.kubernetes.io/headless")]
    #[serde(skip_serializing_if = "Option::is_none")]
    headless: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceSpec {
    #[serde(rename = "type")]
    pub kind: String,
    #[serde(rename = "clusterIP")]
    cluster_ip: String,
    #[serde(rename = "clusterIPs")]
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_ips: Option<Vec<String>>,
    #[serde(rename = "externalIPs")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external_ips: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    load_balancer_source_ranges: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ports: Option<Vec<ApiPort>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    internal_traffic_policy: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external_traffic_policy: Option<String>,
    session_affinity: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    session_affinity_config: Option<AffinityConfig>,
    #[serde(skip_serializing_if = "Option::is_none")]
    health_check_node_port: Option<i64>,
    #[serde(skip_serializing)]
    pub load_balancer_class: Option<String>,
    #[serde(rename = "loadBalancerIP", skip_serializing)]
    pub load_balancer_ip: String,
    #[serde(skip_serializing)]
    pub ip_families: Vec<IpFamily>,
    #[serde(skip_serializing)]
    pub ip_family_policy: String,
    #[serde(skip_serializing)]
    pub selector: BTreeMap<String, String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct AffinityConfig {
    #[serde(rename = "clientIP")]
    #[serde(skip_serializing_if = "Option::is_none")]
    client_ip: Option<ClientIpConfig>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ClientIpConfig {
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout_seconds: Option<i64>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceStatus {
    pub load_balancer: LoadBalancerStatus,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct LoadBalancerStatus {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ingress: Option<Vec<Ingress>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Ingress {
    pub ip: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    ip_mode: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ApiPort {
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node_port: Option<i64>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ApiEndpoint {
    #[serde(skip_serializing_if = "Option::is_none")]
    addresses: Option<Vec<String>>,
    conditions: Conditions,
    #[serde(skip_serializing_if = "Option::is_none")]
    node_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hints: Option<Hints>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Conditions {
    #[serde(skip_serializing_if = "Option::is_none")]
    ready: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    serving: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    terminating: Option<bool>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Hints {
    #[serde(skip_serializing_if = "Option::is_none")]
    for_nodes: Option<Vec<Named>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    for_zones: Option<Vec<Named>>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Named {
    name: Box<str>,
}

/// `networking.k8s.io/v1.ServiceCIDR`, since Kubernetes 1.33.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ApiServiceCidr {
    spec: ServiceCidrSpec,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct ServiceCidrSpec {
    cidrs: Vec<String>,
}

impl ApiServiceCidr {
    /// The CIDRs. The API server has validated them, so none is lost by a failed parse.
    pub fn into_ranges(self) -> Vec<IpNetwork> {
        self.spec
            .cidrs
            .iter()
            .filter_map(|text| network(text))
            .collect()
    }
}

impl Metadata {
    /// `NAMESPACE/NAME`.
    pub fn key(&self) -> Key {
        format!("{}/{}", self.namespace, self.name).into()
    }
}

impl ApiService {
    /// Converts the Service for the compiler; `None` if it is headless or an ExternalName.
    pub fn into_model(self) -> Option<Service> {
        let service = self.decode();
        if service.cluster_ips.is_empty() {
            None
        } else {
            Some(service)
        }
    }

    /// Converts the Service, even if it has no ClusterIP.
    pub fn decode(self) -> Service {
        let Self {
            metadata,
            spec,
            status,
        } = self;
        let cluster_ips = spec.parsed_cluster_ips();
        let affinity = spec.affinity_seconds();
        // The status may be left over from when the Service was a LoadBalancer.
        let ingress = if spec.kind == "LoadBalancer" {
            status.load_balancer.ingress.unwrap_or_default()
        } else {
            Vec::new()
        };
        // With `ipMode: Proxy`, packets must pass the load balancer, so nodes do not translate its
        // address.
        let (proxied, direct): (Vec<_>, Vec<_>) = ingress
            .into_iter()
            .partition(|ingress| ingress.ip_mode.as_deref() == Some("Proxy"));
        // An empty list allows all clients, as a missing one does.
        let source_ranges = spec
            .load_balancer_source_ranges
            .filter(|ranges| !ranges.is_empty())
            .map(|ranges| ranges.iter().filter_map(|range| network(range)).collect());
        let external_policy = policy(spec.external_traffic_policy.as_deref());
        // A load balancer only needs to ask which nodes have endpoints if the policy is `Local`.
        let health_check_port = match external_policy {
            TrafficPolicy::Local => port_number(spec.health_check_node_port),
            TrafficPolicy::Cluster => None,
        };
        Service {
            uid: metadata.uid.into(),
            is_for_other_proxy: metadata
                .labels
                .is_some_and(|labels| labels.proxy_name.is_some()),
            created: metadata.creation_timestamp.unwrap_or_default().into(),
            cluster_ips,
            external_ips: addresses(spec.external_ips.into_iter().flatten()),
            load_balancer_ips: addresses(direct.into_iter().map(|ingress| ingress.ip)),
            proxied_ips: addresses(proxied.into_iter().map(|ingress| ingress.ip)),
            source_ranges,
            ports: spec
                .ports
                .into_iter()
                .flatten()
                .filter_map(ApiPort::into_model)
                .collect(),
            internal_policy: policy(spec.internal_traffic_policy.as_deref()),
            external_policy,
            affinity,
            health_check_port,
        }
    }
}

impl ServiceSpec {
    /// At most one ClusterIP of each family. A headless Service has the text `None` instead of an
    /// address.
    fn parsed_cluster_ips(&self) -> Box<[IpAddr]> {
        const FAMILIES: usize = 2;
        if self.kind == "ExternalName" {
            return Box::default();
        }
        let mut cluster_ips = match &self.cluster_ips {
            Some(texts) => addresses(texts).into_vec(),
            None => addresses([&self.cluster_ip]).into_vec(),
        };
        cluster_ips.truncate(FAMILIES);
        cluster_ips.dedup_by_key(|address| address.is_ipv4());
        cluster_ips.into()
    }

    /// The timeout of `sessionAffinity: ClientIP`; `None` without affinity.
    fn affinity_seconds(&self) -> Option<u32> {
        if self.session_affinity != "ClientIP" {
            return None;
        }
        let config = self.session_affinity_config.as_ref();
        let stated = config.and_then(|config| config.client_ip.as_ref()?.timeout_seconds);
        // The API server rejects negative or huge values, so falling back to the default is
        // harmless.
        let seconds = stated
            .and_then(|seconds| u32::try_from(seconds).ok())
            .unwrap_or(DEFAULT_AFFINITY_SECONDS);
        Some(seconds.clamp(1, MAX_AFFINITY_SECONDS))
    }
}

impl ApiSlice {
    /// Converts the slice for the compiler; `None` if it has names instead of addresses, or belongs
    /// to no Service with a ClusterIP.
    pub fn into_model(self) -> Option<Slice> {
        if self.metadata.labels.as_ref()?.headless.is_some() {
            return None;
        }
        self.decode()
    }

    /// Converts the slice, even if its Service is headless; `None` if it has names instead of
    /// addresses, or no Service.
    pub fn decode(self) -> Option<Slice> {
        let service_name = self.metadata.labels?.service_name?;
        let family = match self.address_type.as_str() {
            "IPv4" => IpFamily::Ipv4,
            "IPv6" => IpFamily::Ipv6,
            _ => return None,
        };
        let mut endpoints = Vec::new();
        let mut invalid = None;
        for endpoint in self.endpoints.into_iter().flatten() {
            // The addresses of an endpoint are interchangeable, so only the first is used.
            let Some(text) = endpoint.addresses.iter().flatten().next() else {
                continue;
            };
            match text.parse::<IpAddr>() {
                Ok(address) if IpFamily::of(address) == family && is_host(address) => {
                    endpoints.push(endpoint.into_model(address));
                }
                _ if invalid.is_none() => invalid = Some(text.as_str().into()),
                // Only the first invalid address is reported.
                _ => {}
            }
        }
        let ports = self
            .ports
            .into_iter()
            .flatten()
            .filter_map(ApiPort::into_model);
        Some(Slice {
            service: format!("{}/{service_name}", self.metadata.namespace).into(),
            ports: ports.map(|port| port.port).collect(),
            endpoints: endpoints.into(),
            invalid,
        })
    }
}

impl ApiEndpoint {
    /// `address` is the validated first address. Missing conditions get the API's defaults.
    fn into_model(self, address: IpAddr) -> Endpoint {
        let hints = self.hints.unwrap_or_default();
        let names =
            |list: Option<Vec<Named>>| list.into_iter().flatten().map(|named| named.name).collect();
        Endpoint {
            address,
            is_ready: self.conditions.ready.unwrap_or(true),
            is_serving: self.conditions.serving.unwrap_or(true),
            is_terminating: self.conditions.terminating.unwrap_or(false),
            node: self.node_name.map(Into::into),
            for_nodes: names(hints.for_nodes),
            for_zones: names(hints.for_zones),
        }
    }
}

impl ApiPort {
    /// `None` for an unknown protocol, or without a valid port number.
    fn into_model(self) -> Option<ServicePort> {
        let protocol = match &self.protocol {
            Some(name) => Protocol::from_name(name)?,
            None => Protocol::Tcp,
        };
        Some(ServicePort {
            port: PortSpec {
                name: self.name.unwrap_or_default().into(),
                protocol,
                number: port_number(self.port)?,
            },
            node_port: port_number(self.node_port),
        })
    }
}

/// Parses the IP addresses and skips everything else. Other values are expected: a headless Service
/// has `None`, and a load balancer with a hostname has an empty string.
fn addresses(texts: impl IntoIterator<Item = impl AsRef<str>>) -> Box<[IpAddr]> {
    texts
        .into_iter()
        .filter_map(|text| text.as_ref().parse().ok())
        .collect()
}

/// Parses a CIDR. The API allows spaces around it, and host bits. `None` for any other text, which
/// the API server rejects.
fn network(text: &str) -> Option<IpNetwork> {
    let range: IpNetwork = text.trim().parse().ok()?;
    Some(base::subnet_of(range))
}

/// The number as a port; `None` if it is missing, 0 or out of range.
fn port_number(number: Option<i64>) -> Option<u16> {
    u16::try_from(number?).ok().filter(|number| *number != 0)
}

/// Parses a traffic policy. The default is `Cluster`.
fn policy(text: Option<&str>) -> TrafficPolicy {
    if text == Some("Local") {
        TrafficPolicy::Local
    } else {
        TrafficPolicy::Cluster
    }
}

impl Resource for ApiService {
    const KIND: Kind = Kind::new("/api/v1/services").paged_by(1000);
}

impl Resource for ApiSlice {
    const KIND: Kind = Kind::new("/apis/discovery.k8s.io/v1/endpointslices").paged_by(500);
}

impl Resource for ApiServiceCidr {
    const KIND: Kind = Kind::new("/apis/networking.k8s.io/v1/servicecidrs").optional();
}
