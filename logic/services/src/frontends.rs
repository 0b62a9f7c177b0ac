//! Compiles one Service, without regard to the others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use crate::control_plane::{API_SERVICE, is_api_server, may_translate};
use crate::element::MAX_ENDPOINTS;
use crate::endpoints::{self, Selection};
use crate::model::{Environment, Key, Service, ServicePort, Slice, TrafficPolicy, is_host, within};
use crate::problem::ServiceProblem;
use crate::route::{BASE_ELEMENTS, Frontend, FrontendKind, OtherPorts, Route};

/// Bounds for one Service, which needs an element for each combination of a frontend with an endpoint or a source range.
const MAX_FRONTENDS: usize = 10_000;
const MAX_COMBINATIONS: usize = 200_000;
/// Further problems of a Service are not kept.
const MAX_PROBLEMS: usize = 100;

/// The result for a Service.
#[derive(Debug, Default)]
pub(crate) struct Compiled {
    pub routes: BTreeMap<Frontend, Route>,
    /// The number of ready pods on this node.
    pub local_pods: usize,
    pub problems: Vec<ServiceProblem>,
}

/// An estimate of the elements of a Service, and of the work to compile it. The estimate itself is cheap.
pub(crate) fn size<'a>(
    service: &Service,
    slices: impl Iterator<Item = (&'a Key, &'a Slice)> + Clone,
    environment: &Environment,
) -> usize {
    let node_addresses = environment.node_port_addresses(service).iter().copied();
    let addresses = service.addresses().chain(node_addresses);
    let ranges = service
        .source_ranges
        .as_ref()
        .map_or(0, |ranges| ranges.len());
    let ports = service.ports.len();
    let (mut elements, mut selections) = (0, 0);
    for cluster_ip in &service.cluster_ips {
        let has_family = |address: &IpAddr| address.is_ipv4() == cluster_ip.is_ipv4();
        // Pairs of an endpoint and a port.
        let targets: usize = slices
            .clone()
            .filter(|(_, slice)| {
                slice
                    .endpoints
                    .first()
                    .is_some_and(|endpoint| has_family(&endpoint.address))
            })
            .map(|(_, slice)| slice.endpoints.len() * slice.ports.len().min(ports))
            .sum();
        elements += addresses.clone().filter(has_family).count()
            * (ports * (BASE_ELEMENTS + ranges) + targets);
        selections += targets + ports * slices.clone().count();
    }
    elements
        .min(MAX_COMBINATIONS + BASE_ELEMENTS * MAX_FRONTENDS)
        .max(selections)
}

pub(crate) fn compile(
    key: &str,
    service: &Service,
    slices: &[(&Key, &Slice)],
    environment: &Environment,
) -> Compiled {
    let mut problems = slice_problems(service, slices);
    let addresses = addresses(service, environment, &mut problems);
    problems.truncate(MAX_PROBLEMS);
    let count = addresses
        .len()
        .saturating_mul(service.ports.len())
        .clamp(1, MAX_FRONTENDS);
    let limit = (MAX_COMBINATIONS / count).min(MAX_ENDPOINTS);
    if service
        .source_ranges
        .as_ref()
        .is_some_and(|ranges| ranges.len() > limit)
    {
        problems.push(ServiceProblem::TooMany("source ranges", limit));
    }
    let slices: Vec<&Slice> = slices.iter().map(|(_, slice)| *slice).collect();
    let (mut routes, mut local_pods) = (BTreeMap::new(), BTreeSet::new());
    let mut is_truncated = false;
    'ports: for port in &service.ports {
        for cluster_ip in &service.cluster_ips {
            let merged = endpoints::merge(&slices, &port.port, *cluster_ip);
            let selection = endpoints::select(&merged, environment, limit);
            is_truncated |= selection.is_truncated;
            let ready = selection
                .local
                .iter()
                .filter(|address| merged[address].is_ready);
            local_pods.extend(ready.map(|address| address.ip()));
            for (kind, address) in addresses
                .iter()
                .filter(|(_, address)| address.is_ipv4() == cluster_ip.is_ipv4())
            {
                if routes.len() == MAX_FRONTENDS {
                    problems.push(ServiceProblem::TooMany("frontends", MAX_FRONTENDS));
                    break 'ports;
                }
                if let Some(frontend) = frontend(*kind, *address, port) {
                    let mut api_servers = None;
                    if is_api_server(frontend, environment) && key != API_SERVICE {
                        let mut allowed = merged.clone();
                        allowed.retain(|target, _| {
                            may_translate(*kind, frontend, *target, environment)
                        });
                        let allowed = endpoints::select(&allowed, environment, limit);
                        if allowed.cluster.is_empty() {
                            problems.push(ServiceProblem::ApiServer(frontend));
                            continue;
                        }
                        api_servers = Some(allowed);
                    }
                    let selection = api_servers.as_ref().unwrap_or(&selection);
                    let sources = service
                        .source_ranges
                        .as_ref()
                        .filter(|_| *kind == FrontendKind::LoadBalancer);
                    routes.entry(frontend).or_insert_with(|| Route {
                        sources: sources
                            .map(|ranges| allowed_sources(ranges, *address, environment, limit)),
                        other_ports: other_ports(*kind, *address, environment),
                        ..route(service, *kind, selection)
                    });
                }
            }
        }
    }
    problems.extend(is_truncated.then_some(ServiceProblem::TooMany("endpoints", limit)));
    let ipv4_pods = local_pods
        .iter()
        .filter(|address| address.is_ipv4())
        .count();
    Compiled {
        routes,
        local_pods: ipv4_pods.max(local_pods.len() - ipv4_pods),
        problems,
    }
}

fn other_ports(kind: FrontendKind, address: IpAddr, environment: &Environment) -> OtherPorts {
    match kind {
        _ if environment.may_be_host(address) => OtherPorts::Untouched,
        FrontendKind::ClusterIp => OtherPorts::Refused,
        FrontendKind::LoadBalancer | FrontendKind::ExternalIp
            if within(&environment.announced, address) =>
        {
            OtherPorts::RefusedFromOutside
        }
        _ => OtherPorts::Untouched,
    }
}

fn slice_problems(service: &Service, slices: &[(&Key, &Slice)]) -> Vec<ServiceProblem> {
    let problem = |(key, slice): &(&Key, &Slice)| {
        if let Some(address) = slice.invalid.clone() {
            return Some(ServiceProblem::InvalidEndpoint {
                slice: Key::clone(key),
                address,
            });
        }
        let is_used = has_family(service, slice.endpoints.first()?.address);
        (!is_used).then(|| ServiceProblem::ForeignSlice(Key::clone(key)))
    };
    slices.iter().filter_map(problem).collect()
}

/// The valid addresses of a Service, in the order of their kinds.
fn addresses(
    service: &Service,
    environment: &Environment,
    problems: &mut Vec<ServiceProblem>,
) -> Vec<(FrontendKind, IpAddr)> {
    let node_addresses = environment.node_port_addresses(service);
    let lists = [
        (FrontendKind::ClusterIp, &*service.cluster_ips),
        (FrontendKind::NodePort, node_addresses),
        (FrontendKind::LoadBalancer, &service.load_balancer_ips),
        (FrontendKind::ExternalIp, &service.external_ips),
    ];
    let mut valid = Vec::new();
    for (kind, list) in lists {
        for address in list.iter().take(MAX_FRONTENDS + 1) {
            let is_external = kind >= FrontendKind::LoadBalancer;
            match is_external
                .then(|| external_problem(service, kind, *address, environment))
                .flatten()
            {
                Some(problem) => problems.push(problem),
                None => valid.push((kind, *address)),
            }
        }
    }
    valid
}

fn external_problem(
    service: &Service,
    kind: FrontendKind,
    address: IpAddr,
    environment: &Environment,
) -> Option<ServiceProblem> {
    let reserved = [
        (!is_host(address), "not the address of a host"),
        (
            within(&environment.cluster_cidrs, address),
            "in the range of the pods",
        ),
        (
            within(&environment.service_cidrs, address),
            "in the range of the ClusterIPs",
        ),
    ];
    if let Some((_, reason)) = reserved.into_iter().find(|(applies, _)| *applies) {
        return Some(ServiceProblem::ReservedAddress(address, reason));
    }
    // Only controllers can assign an address, and no kubelet must take one away by reporting it as its own.
    let is_chosen = kind == FrontendKind::ExternalIp;
    match &environment.external_ip_ranges {
        Some(ranges) if is_chosen && !within(ranges, address) => {
            Some(ServiceProblem::OutsideRanges(address))
        }
        None if is_chosen && environment.all_node_addresses.contains(&address) => {
            Some(ServiceProblem::NodeAddress(address))
        }
        _ => (!has_family(service, address)).then_some(ServiceProblem::MissingFamily(address)),
    }
}

fn has_family(service: &Service, address: IpAddr) -> bool {
    service
        .cluster_ips
        .iter()
        .any(|ip| ip.is_ipv4() == address.is_ipv4())
}

fn frontend(kind: FrontendKind, address: IpAddr, port: &ServicePort) -> Option<Frontend> {
    Some(Frontend {
        address,
        protocol: port.port.protocol,
        port: if kind == FrontendKind::NodePort {
            port.node_port?
        } else {
            port.port.number
        },
    })
}

fn route(service: &Service, kind: FrontendKind, selection: &Selection) -> Route {
    let (policy, endpoints, local) = match (kind, service.internal_policy, service.external_policy)
    {
        (FrontendKind::ClusterIp, policy @ TrafficPolicy::Local, _) => {
            (policy, &selection.local, None)
        }
        (FrontendKind::ClusterIp, policy, _) | (_, _, policy @ TrafficPolicy::Cluster) => {
            (policy, &selection.cluster, None)
        }
        (_, _, policy) => (policy, &selection.cluster, Some(&selection.local)),
    };
    Route {
        kind,
        policy,
        endpoints: Arc::clone(endpoints),
        local: local.cloned(),
        serving: Arc::clone(&selection.serving),
        affinity: service.affinity.map(rounded_up),
        sources: None,
        other_ports: OtherPorts::Untouched,
    }
}

/// Three significant digits, which bounds the number of rules for timeouts.
fn rounded_up(seconds: u32) -> u32 {
    let step = 10_u32.pow(
        seconds
            .checked_ilog10()
            .unwrap_or_default()
            .saturating_sub(2),
    );
    seconds.next_multiple_of(step)
}

/// A family without a range allows no client. A node that has the address on an interface uses it as its own source.
fn allowed_sources(
    ranges: &[IpNetwork],
    address: IpAddr,
    environment: &Environment,
    limit: usize,
) -> Arc<[IpNetwork]> {
    let mut allowed: BTreeSet<IpNetwork> = ranges
        .iter()
        .take(limit)
        .copied()
        .filter(|range| range.is_ipv4() == address.is_ipv4())
        .collect();
    if allowed.iter().any(|range| {
        environment
            .node_addresses
            .iter()
            .any(|own| range.contains(*own))
    }) {
        allowed.insert(address.into());
    }
    allowed.into_iter().collect()
}
