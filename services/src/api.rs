//! The used fields of the API's objects. Values are parsed one by one, so that an invalid one affects nothing else.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::Deserialize;

use crate::model::{Endpoint, Port, Protocol, Service, ServicePort, Slice, TrafficPolicy, is_host};

/// The default and the maximum of `sessionAffinityConfig.clientIP.timeoutSeconds`.
const DEFAULT_AFFINITY_SECONDS: u32 = 10_800;
const MAX_AFFINITY_SECONDS: u32 = 86_400;

/// `v1.Service`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ApiService {
    metadata: Metadata,
    spec: ServiceSpec,
    status: ServiceStatus,
}

/// `discovery.k8s.io/v1.EndpointSlice`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ApiSlice {
    metadata: Metadata,
    address_type: String,
    ports: Option<Vec<ApiPort>>,
    endpoints: Option<Vec<ApiEndpoint>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    namespace: String,
    creation_timestamp: Option<String>,
    labels: Option<Labels>,
}

#[derive(Debug, Default, Deserialize)]
struct Labels {
    #[serde(rename = "kubernetes.io/service-name")]
    service_name: Option<String>,
    #[serde(rename = "service.kubernetes.io/service-proxy-name")]
    proxy_name: Option<String>,
    #[serde(rename = "service.kubernetes.io/headless")]
    headless: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServiceSpec {
    #[serde(rename = "type")]
    kind: String,
    #[serde(rename = "clusterIP")]
    cluster_ip: String,
    #[serde(rename = "clusterIPs")]
    cluster_ips: Option<Vec<String>>,
    #[serde(rename = "externalIPs")]
    external_ips: Option<Vec<String>>,
    load_balancer_source_ranges: Option<Vec<String>>,
    ports: Option<Vec<ApiPort>>,
    internal_traffic_policy: Option<String>,
    external_traffic_policy: Option<String>,
    session_affinity: String,
    session_affinity_config: Option<AffinityConfig>,
    health_check_node_port: Option<i64>,
}

#[derive(Debug, Deserialize)]
struct AffinityConfig {
    #[serde(rename = "clientIP")]
    client_ip: Option<ClientIpConfig>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ClientIpConfig {
    timeout_seconds: Option<i64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServiceStatus {
    load_balancer: LoadBalancerStatus,
}

#[derive(Debug, Default, Deserialize)]
struct LoadBalancerStatus {
    ingress: Option<Vec<Ingress>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Ingress {
    ip: String,
    ip_mode: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ApiPort {
    name: Option<String>,
    protocol: Option<String>,
    port: Option<i64>,
    node_port: Option<i64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ApiEndpoint {
    addresses: Option<Vec<String>>,
    conditions: Conditions,
    node_name: Option<String>,
    hints: Option<Hints>,
}

#[derive(Debug, Default, Deserialize)]
struct Conditions {
    ready: Option<bool>,
    serving: Option<bool>,
    terminating: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Hints {
    for_nodes: Option<Vec<Named>>,
    for_zones: Option<Vec<Named>>,
}

#[derive(Debug, Deserialize)]
struct Named {
    name: Box<str>,
}

impl ApiService {
    /// `None` if it is headless, an ExternalName, or meant for another proxy.
    pub fn into_model(self) -> Option<Service> {
        let Self {
            metadata,
            spec,
            status,
        } = self;
        let mut cluster_ips =
            addresses(spec.cluster_ips.unwrap_or_else(|| vec![spec.cluster_ip])).into_vec();
        cluster_ips.truncate(2);
        cluster_ips.dedup_by_key(|address| address.is_ipv4());
        if cluster_ips.is_empty()
            || spec.kind == "ExternalName"
            || metadata
                .labels
                .is_some_and(|labels| labels.proxy_name.is_some())
        {
            return None;
        }
        let ingress = status.load_balancer.ingress.into_iter().flatten();
        let direct = ingress.filter(|ingress| {
            spec.kind == "LoadBalancer" && ingress.ip_mode.as_deref() != Some("Proxy")
        });
        let timeout = spec
            .session_affinity_config
            .and_then(|config| config.client_ip?.timeout_seconds);
        let external_policy = policy(spec.external_traffic_policy.as_deref());
        Some(Service {
            created: metadata.creation_timestamp.unwrap_or_default().into(),
            cluster_ips: cluster_ips.into(),
            external_ips: addresses(spec.external_ips.into_iter().flatten()),
            load_balancer_ips: addresses(direct.map(|ingress| ingress.ip)),
            source_ranges: spec
                .load_balancer_source_ranges
                .filter(|ranges| !ranges.is_empty())
                .map(|ranges| ranges.iter().filter_map(|range| network(range)).collect()),
            ports: spec
                .ports
                .into_iter()
                .flatten()
                .filter_map(ApiPort::into_model)
                .collect(),
            internal_policy: policy(spec.internal_traffic_policy.as_deref()),
            external_policy,
            affinity: (spec.session_affinity == "ClientIP").then(|| {
                let seconds = timeout.and_then(|seconds| u32::try_from(seconds).ok());
                seconds
                    .unwrap_or(DEFAULT_AFFINITY_SECONDS)
                    .clamp(1, MAX_AFFINITY_SECONDS)
            }),
            health_check_port: port_number(spec.health_check_node_port)
                .filter(|_| external_policy == TrafficPolicy::Local),
        })
    }
}

impl ApiSlice {
    /// `None` if it has names instead of addresses, or belongs to no Service with a ClusterIP.
    pub fn into_model(self) -> Option<Slice> {
        let labels = self
            .metadata
            .labels
            .filter(|labels| labels.headless.is_none())?;
        let is_of_family = match self.address_type.as_str() {
            "IPv4" => IpAddr::is_ipv4,
            "IPv6" => IpAddr::is_ipv6,
            _ => return None,
        };
        let mut invalid = None;
        let convert = |endpoint: ApiEndpoint| {
            let text = endpoint.addresses?.into_iter().next()?;
            let Some(address) = text
                .parse()
                .ok()
                .filter(|ip| is_of_family(ip) && is_host(*ip))
            else {
                invalid.get_or_insert(text.into());
                return None;
            };
            let hints = endpoint.hints.unwrap_or_default();
            let names = |list: Option<Vec<Named>>| {
                list.into_iter().flatten().map(|named| named.name).collect()
            };
            Some(Endpoint {
                address,
                is_ready: endpoint.conditions.ready.unwrap_or(true),
                is_serving: endpoint.conditions.serving.unwrap_or(true),
                is_terminating: endpoint.conditions.terminating.unwrap_or(false),
                node: endpoint.node_name.map(Into::into),
                for_nodes: names(hints.for_nodes),
                for_zones: names(hints.for_zones),
            })
        };
        let endpoints = self
            .endpoints
            .into_iter()
            .flatten()
            .filter_map(convert)
            .collect();
        let ports = self
            .ports
            .into_iter()
            .flatten()
            .filter_map(ApiPort::into_model);
        Some(Slice {
            service: format!("{}/{}", self.metadata.namespace, labels.service_name?).into(),
            ports: ports.map(|port| port.port).collect(),
            endpoints,
            invalid,
        })
    }
}

impl ApiPort {
    fn into_model(self) -> Option<ServicePort> {
        let protocol = match self.protocol.as_deref() {
            None | Some("TCP") => Protocol::Tcp,
            Some("UDP") => Protocol::Udp,
            Some("SCTP") => Protocol::Sctp,
            Some(_) => return None,
        };
        Some(ServicePort {
            port: Port {
                name: self.name.unwrap_or_default().into(),
                protocol,
                number: port_number(self.port)?,
            },
            node_port: port_number(self.node_port),
        })
    }
}

fn addresses(texts: impl IntoIterator<Item = String>) -> Box<[IpAddr]> {
    texts
        .into_iter()
        .filter_map(|text| text.parse().ok())
        .collect()
}

/// The API allows spaces around a range, and host bits.
fn network(text: &str) -> Option<IpNetwork> {
    let range: IpNetwork = text.trim().parse().ok()?;
    IpNetwork::new(range.network(), range.prefix()).ok()
}

fn port_number(number: Option<i64>) -> Option<u16> {
    u16::try_from(number?).ok().filter(|number| *number != 0)
}

fn policy(text: Option<&str>) -> TrafficPolicy {
    if text == Some("Local") {
        TrafficPolicy::Local
    } else {
        TrafficPolicy::Cluster
    }
}
