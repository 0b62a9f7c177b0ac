//! Compiles the cluster's Services as a daemon would, and reports where Heddle would serve them
//! differently from kube-proxy.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use hyper::Uri;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use serde::Deserialize;
use services::Settings;
use services::api::{ApiService, ApiServiceCidr, ApiSlice, NodeAddress};
use services::{Compiler, FrontendKind, Service, ServiceProblem};

use super::difference::Difference;
use crate::cluster::{Api, Error};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Objects {
    services: Vec<ApiService>,
    slices: Vec<ApiSlice>,
    ranges: Vec<ApiServiceCidr>,
    nodes: Vec<Node>,
}

#[derive(Debug, Deserialize)]
struct Node {
    #[serde(default)]
    status: NodeStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NodeStatus {
    addresses: Vec<NodeAddress>,
}

impl Node {
    /// The node's IP addresses. Malformed ones are skipped, as in the daemon.
    fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.status.addresses.iter().filter_map(NodeAddress::ip)
    }
}

impl Objects {
    pub async fn read(api: &Api) -> Result<Self, Error> {
        let services = api.list("/api/v1/services", &[]).await?;
        let slices = api
            .list("/apis/discovery.k8s.io/v1/endpointslices", &[])
            .await?;
        let ranges = match api
            .list("/apis/networking.k8s.io/v1/servicecidrs", &[])
            .await
        {
            // ServiceCIDRs were added in Kubernetes 1.33.
            Err(Error::NotFound(_)) => Vec::new(),
            ranges => ranges?,
        };
        let nodes = api.list("/api/v1/nodes", &[]).await?;
        Ok(Self {
            services,
            slices,
            ranges,
            nodes,
        })
    }

    /// What would change for the Services if Heddle served them with these settings.
    pub fn differences(self, config: &Settings) -> Vec<Difference> {
        let compiler = self.compile(config);
        let ranges = required_external_ip_ranges(&compiler, config);
        let mut differences = control_plane_endpoints(&compiler);
        for (key, service) in compiler.services() {
            let subject = format!("Service {key}");
            for problem in compiler.problems_of(key) {
                let remedy = match problem {
                    // kube-proxy ignores these too.
                    ServiceProblem::MissingFamily(_) | ServiceProblem::ForeignSlice(_) => continue,
                    ServiceProblem::OutsideRanges(_) => {
                        format!("--set 'services.externalIPRanges={{{ranges}}}'")
                    }
                    _ => problem.remedy().into(),
                };
                differences.push(Difference::error(&subject, problem.to_string(), remedy));
            }
            for address in closed_addresses(service) {
                let effect = format!(
                    "{address} accepts no client, because loadBalancerSourceRanges has no range of its family"
                );
                differences.push(Difference::error(
                    &subject,
                    effect,
                    "add one, such as 0.0.0.0/0 or ::/0",
                ));
            }
        }
        differences
    }

    /// Compiles all Services as the first node's daemon would.
    fn compile(self, config: &Settings) -> Compiler {
        let mut compiler = config.compiler();
        for service in self.services {
            compiler.set_service(service.metadata.key(), service.into_model().map(Arc::new));
        }
        for slice in self.slices {
            compiler.set_slice(slice.metadata.key(), slice.into_model().map(Arc::new));
        }
        // The environment is what the compiler knows about the cluster. `update` applies it and
        // compiles the Services.
        let environment = compiler.next_environment_mut();
        environment.api_servers = api_servers(config);
        environment.service_cidrs = self
            .ranges
            .into_iter()
            .flat_map(ApiServiceCidr::into_ranges)
            .collect();
        environment.all_node_addresses = self.nodes.iter().flat_map(Node::addresses).collect();
        environment.node_addresses = self
            .nodes
            .iter()
            .take(1)
            .flat_map(Node::addresses)
            .collect();
        compiler.update();
        compiler
    }
}

/// The comma-separated `external_ip_ranges` value that keeps all Services working: the configured
/// ranges, plus each `externalIP` outside them.
fn required_external_ip_ranges(compiler: &Compiler, config: &Settings) -> String {
    let allowed = &config.external_ip_ranges;
    let missing = compiler
        .services()
        .values()
        .flat_map(|service| &service.external_ips)
        .filter(|address| !services::within(allowed, **address))
        .map(|address| IpNetwork::from(*address));
    missing
        .chain(allowed.iter().copied())
        .sorted()
        .dedup()
        .join(",")
}

/// The addresses in the `api_servers` setting. Hostnames are skipped, because the nodes may resolve
/// them differently.
fn api_servers(config: &Settings) -> BTreeSet<SocketAddr> {
    config
        .api_servers
        .iter()
        .filter_map(|url| socket_address(url))
        .collect()
}

/// A URL's IP address and port. Returns `None` if the URL has a hostname, or if it is malformed and
/// so cannot lead to an API server.
fn socket_address(url: &str) -> Option<SocketAddr> {
    const HTTPS_PORT: u16 = 443;
    let url: Uri = url.parse().ok()?;
    let port = url.port_u16().unwrap_or(HTTPS_PORT);
    format!("{}:{port}", url.host()?).parse().ok()
}

/// Explains each external address that leads to the API servers, or that they advertise.
fn control_plane_endpoints(compiler: &Compiler) -> Vec<Difference> {
    let api_endpoints = &compiler.environment().api_endpoints;
    let mut differences = Vec::new();
    for (frontend, key, route) in compiler.routes() {
        let address = SocketAddr::new(frontend.address, frontend.port);
        let served = match route.kind {
            FrontendKind::ClusterIp | FrontendKind::NodePort => continue,
            FrontendKind::LoadBalancer => "Heddle keeps serving it",
            FrontendKind::ExternalIp => "Heddle serves this externalIP unless apiServers lists it",
        };
        let is_advertised = api_endpoints.contains(&address);
        let leads_to_api_server = route
            .endpoints
            .iter()
            .any(|target| api_endpoints.contains(target));
        if !is_advertised && !leads_to_api_server {
            continue;
        }
        let servers = route
            .endpoints
            .iter()
            .map(|server| format!("https://{server}"))
            .join(",");
        differences.push(Difference::warning(
            &format!("Service {key}"),
            &format!("{address} is an endpoint of the control plane: {served}, but the first daemon cannot start with an address that only daemons serve"),
            &format!("list the API servers themselves: --set 'apiServers={{{servers}}}'"),
        ));
    }
    differences
}

/// The load balancer addresses whose family has no range in `loadBalancerSourceRanges`. Heddle
/// accepts no clients at these addresses, whereas kube-proxy accepts all.
fn closed_addresses(service: &Service) -> impl Iterator<Item = &IpAddr> {
    service.load_balancer_ips.iter().filter(|address| {
        service.source_ranges.as_ref().is_some_and(|ranges| {
            ranges
                .iter()
                .all(|range| range.is_ipv4() != address.is_ipv4())
        })
    })
}
