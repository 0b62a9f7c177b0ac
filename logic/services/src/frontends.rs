//! Compiles one Service, without regard to the others.
//!
//! Each combination of a valid address and a port forms a frontend. Endpoints are selected once per
//! port and family, and all frontends with that port and family build their route from this
//! selection.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use crate::control_plane::{API_SERVICE, is_api_server, may_translate};
use crate::element::MAX_ENDPOINTS;
use crate::endpoints::{self, Merged, Selection};
use crate::model::{Environment, Key, Service, ServicePort, Slice, TrafficPolicy, is_host, within};
use crate::problem::ServiceProblem;
use crate::route::{BASE_ELEMENTS, Frontend, FrontendKind, OtherPorts, Route};

/// Bounds for one Service, which needs an element for each combination of a frontend with an
/// endpoint or a source range.
const MAX_FRONTENDS: usize = 10_000;
const MAX_COMBINATIONS: usize = 200_000;
/// A Service's problems beyond this number are dropped.
const MAX_PROBLEMS: usize = 100;

/// The result for a Service.
#[derive(Debug, Default)]
pub(crate) struct Compiled {
    pub routes: BTreeMap<Frontend, Route>,
    /// The number of ready pods on this node.
    pub local_pods: usize,
    pub problems: Vec<ServiceProblem>,
}

/// Cheaply estimates a Service's number of elements, and the work needed to compile it.
pub(crate) fn size<'a>(
    service: &Service,
    slices: impl Iterator<Item = (&'a Key, &'a Slice)> + Clone,
    environment: &Environment,
) -> usize {
    let node_addresses = environment.node_port_addresses(service).iter().copied();
    let addresses = service.addresses().chain(node_addresses);
    let range_count = service
        .source_ranges
        .as_ref()
        .map_or(0, |ranges| ranges.len());
    let port_count = service.ports.len();
    let mut elements = 0;
    // The cost of selecting endpoints, which can be high even for a Service with few elements.
    let mut selection_work = 0;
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
            .map(|(_, slice)| slice.endpoints.len() * slice.ports.len().min(port_count))
            .sum();
        let address_count = addresses.clone().filter(has_family).count();
        let elements_per_address = port_count * (BASE_ELEMENTS + range_count) + targets;
        elements += address_count * elements_per_address;
        selection_work += targets + port_count * slices.clone().count();
    }
    // `compile` truncates larger Services.
    let max_elements = MAX_COMBINATIONS + BASE_ELEMENTS * MAX_FRONTENDS;
    elements.min(max_elements).max(selection_work)
}

/// Builds the routes for all of a Service's frontends, and reports a problem for anything left out.
pub(crate) fn compile(
    key: &str,
    service: &Service,
    slices: &[(&Key, &Slice)],
    environment: &Environment,
) -> Compiled {
    let mut problems = slice_problems(service, slices);
    let addresses = addresses(service, environment, &mut problems);
    problems.truncate(MAX_PROBLEMS);
    let limit = limit_per_frontend(addresses.len(), service.ports.len());
    if service
        .source_ranges
        .as_ref()
        .is_some_and(|ranges| ranges.len() > limit)
    {
        problems.push(ServiceProblem::TooMany("source ranges", limit));
    }
    let builder = RouteBuilder {
        key,
        service,
        environment,
        limit,
    };
    let slices: Vec<&Slice> = slices.iter().map(|(_, slice)| *slice).collect();
    let mut routes = BTreeMap::new();
    let mut local_pods = BTreeSet::new();
    let mut is_truncated = false;
    'ports: for port in &service.ports {
        for cluster_ip in &service.cluster_ips {
            let merged = endpoints::merge(&slices, &port.port, *cluster_ip);
            let selection = endpoints::select(&merged, environment, limit);
            is_truncated |= selection.is_truncated;
            // The health check counts only ready pods, but `selection.local` can have draining
            // ones.
            let ready = selection
                .local
                .iter()
                .filter(|address| merged[address].is_ready);
            local_pods.extend(ready.map(|address| address.ip()));
            let of_family = addresses
                .iter()
                .filter(|(_, address)| address.is_ipv4() == cluster_ip.is_ipv4());
            for &(kind, address) in of_family {
                if routes.len() == MAX_FRONTENDS {
                    problems.push(ServiceProblem::TooMany("frontends", MAX_FRONTENDS));
                    break 'ports;
                }
                let Some(frontend) = frontend(kind, address, port) else {
                    continue;
                };
                match builder.build(kind, frontend, &merged, &selection) {
                    // If an address appears under several kinds, the first kind wins.
                    Ok(route) => {
                        routes.entry(frontend).or_insert(route);
                    }
                    Err(problem) => problems.push(problem),
                }
            }
        }
    }
    if is_truncated {
        problems.push(ServiceProblem::TooMany("endpoints", limit));
    }
    Compiled {
        routes,
        local_pods: count_pods(&local_pods),
        problems,
    }
}

/// How many endpoints and source ranges each frontend of a Service may have.
fn limit_per_frontend(address_count: usize, port_count: usize) -> usize {
    let frontend_count = address_count
        .saturating_mul(port_count)
        .clamp(1, MAX_FRONTENDS);
    (MAX_COMBINATIONS / frontend_count).min(MAX_ENDPOINTS)
}

/// The number of pods with these addresses. A pod can have one address per family, so count only
/// the family with more addresses.
fn count_pods(addresses: &BTreeSet<IpAddr>) -> usize {
    let ipv4_count = addresses.iter().filter(|address| address.is_ipv4()).count();
    let ipv6_count = addresses.len() - ipv4_count;
    ipv4_count.max(ipv6_count)
}

/// What the routes of one Service have in common.
struct RouteBuilder<'a> {
    key: &'a str,
    service: &'a Service,
    environment: &'a Environment,
    /// The maximum number of endpoints and of source ranges in a route.
    limit: usize,
}

impl RouteBuilder<'_> {
    /// Builds a frontend's route. `merged` holds all of the port's endpoints, and `selection` the
    /// ones normally used. A frontend at an API server's address gets only the endpoints that
    /// `may_translate` allows; it is an error if there are none.
    fn build(
        &self,
        kind: FrontendKind,
        frontend: Frontend,
        merged: &Merged,
        selection: &Selection,
    ) -> Result<Route, ServiceProblem> {
        let captures_api_server =
            is_api_server(frontend, self.environment) && self.key != API_SERVICE;
        if !captures_api_server {
            return Ok(self.route(kind, frontend.address, selection));
        }
        let mut allowed = merged.clone();
        allowed.retain(|target, _| may_translate(kind, frontend, *target, self.environment));
        let api_servers = endpoints::select(&allowed, self.environment, self.limit);
        if api_servers.cluster.is_empty() {
            return Err(ServiceProblem::ApiServer(frontend));
        }
        Ok(self.route(kind, frontend.address, &api_servers))
    }

    /// The route for an address of this kind, with the endpoints that its traffic policy takes from
    /// `selection`.
    fn route(&self, kind: FrontendKind, address: IpAddr, selection: &Selection) -> Route {
        let is_cluster_ip = kind == FrontendKind::ClusterIp;
        let policy = if is_cluster_ip {
            self.service.internal_policy
        } else {
            self.service.external_policy
        };
        let mut endpoints = &selection.cluster;
        let mut local = None;
        if policy == TrafficPolicy::Local {
            if is_cluster_ip {
                endpoints = &selection.local;
            } else {
                // The external policy applies only to clients outside the cluster.
                local = Some(Arc::clone(&selection.local));
            }
        }
        let sources = match &self.service.source_ranges {
            Some(ranges) if kind == FrontendKind::LoadBalancer => Some(allowed_sources(
                ranges,
                address,
                self.environment,
                self.limit,
            )),
            _ => None,
        };
        Route {
            kind,
            policy,
            endpoints: Arc::clone(endpoints),
            local,
            serving: Arc::clone(&selection.serving),
            affinity: self.service.affinity.map(rounded_up),
            sources,
            other_ports: other_ports(kind, address, self.environment),
        }
    }
}

/// How to treat an address's ports that no Service uses.
fn other_ports(kind: FrontendKind, address: IpAddr, environment: &Environment) -> OtherPorts {
    match kind {
        // Refusing a host's other ports would cut that host off.
        _ if environment.may_be_host(address) => OtherPorts::Untouched,
        FrontendKind::ClusterIp => OtherPorts::Refused,
        // The router sends packets for an announced address to the nodes, so they would loop if a
        // node forwarded them.
        FrontendKind::LoadBalancer | FrontendKind::ExternalIp
            if within(&environment.announced, address) =>
        {
            OtherPorts::RefusedFromOutside
        }
        _ => OtherPorts::Untouched,
    }
}

/// One problem for each slice that has an invalid endpoint, or a family for which the Service has
/// no ClusterIP.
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

/// The valid addresses of a Service, in the order of their kinds. Each invalid one adds a problem.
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
        // Take one more than the limit, so that exceeding it is still detected and reported.
        for address in list.iter().take(MAX_FRONTENDS + 1) {
            let problem = match kind {
                FrontendKind::ClusterIp | FrontendKind::NodePort => None,
                FrontendKind::LoadBalancer | FrontendKind::ExternalIp => {
                    external_problem(service, kind, *address, environment)
                }
            };
            match problem {
                Some(problem) => problems.push(problem),
                None => valid.push((kind, *address)),
            }
        }
    }
    valid
}

/// Why the address of a load balancer or an `externalIP` is not served; `None` if it is.
fn external_problem(
    service: &Service,
    kind: FrontendKind,
    address: IpAddr,
    environment: &Environment,
) -> Option<ServiceProblem> {
    if let Some(reason) = why_reserved(address, environment) {
        return Some(ServiceProblem::ReservedAddress(address, reason));
    }
    // Only `externalIPs` are restricted to the allowed ranges, because any user can set them. A
    // load balancer's address is assigned by a controller.
    if kind == FrontendKind::ExternalIp && !within(&environment.external_ip_ranges, address) {
        return Some(ServiceProblem::OutsideRanges(address));
    }
    if !has_family(service, address) {
        return Some(ServiceProblem::MissingFamily(address));
    }
    None
}

/// Why no Service may have this external address, as the end of the sentence "it is …".
fn why_reserved(address: IpAddr, environment: &Environment) -> Option<&'static str> {
    if !is_host(address) {
        Some("not the address of a host")
    } else if within(&environment.cluster_cidrs, address) {
        Some("in the range of the pods")
    } else if within(&environment.service_cidrs, address) {
        Some("in the range of the ClusterIPs")
    } else {
        None
    }
}

/// Whether the Service has a ClusterIP of the family of `address`.
fn has_family(service: &Service, address: IpAddr) -> bool {
    service
        .cluster_ips
        .iter()
        .any(|ip| ip.is_ipv4() == address.is_ipv4())
}

/// The frontend for a port at an address; `None` for a node address if the port has no NodePort.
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

/// Rounds a timeout up to three significant digits, which bounds the number of rules for timeouts.
fn rounded_up(seconds: u32) -> u32 {
    const SIGNIFICANT_DIGITS: u32 = 3;
    let digits = seconds.checked_ilog10().map_or(1, |exponent| exponent + 1);
    let step = 10_u32.pow(digits.saturating_sub(SIGNIFICANT_DIGITS));
    seconds.next_multiple_of(step)
}

/// The clients that may use the load balancer's `address`: the ranges in its family among the first
/// `limit` ranges. If there is no such range, no client is allowed.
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
    let allows_this_node = allowed.iter().any(|range| {
        environment
            .node_addresses
            .iter()
            .any(|own| range.contains(*own))
    });
    // A node that has the load balancer's address on an interface uses it as the source of its own
    // connections.
    if allows_this_node {
        allowed.insert(address.into());
    }
    allowed.into_iter().collect()
}
