//! Lists the Services in pages of bounded size. The compiler is only locked while a single Service
//! is being copied.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::Bound;

use node_api::socket::services::ServiceSelection;
use node_api::status::{
    BgpSession, EndpointState, ExternalAddress, ListedEndpoint, ListedFrontend, ListedPort,
    ListedProblem, ListedService, ServicePage,
};
use services::{Compiler, Endpoint, Extract, FrontendKind, Key, PortUse};

use super::outputs::SharedCompiler;
use crate::load_balancer::holders::{Holder, Holders};

/// A page ends with the Service that brings it to this many items, counting Services, ports,
/// addresses, endpoints, ranges and problems.
const PAGE_ITEMS: usize = 5_000;
/// A single Service's listing is truncated after this many ports, frontends and endpoints.
const SERVICE_ITEMS: usize = 50_000;

/// Who announces the external addresses.
#[derive(Debug, Default)]
pub(super) struct Announcers {
    /// The BGP peers to which this node announces each address.
    bgp_peers: BTreeMap<IpAddr, Vec<IpAddr>>,
    holders: Holders,
}

impl Announcers {
    pub fn new(sessions: &[BgpSession], holders: Holders) -> Self {
        let mut bgp_peers = BTreeMap::<_, Vec<_>>::new();
        for session in sessions {
            for prefix in &session.prefixes {
                let peers = bgp_peers.entry(prefix.ip()).or_default();
                peers.push(session.address);
            }
        }
        Self { bgp_peers, holders }
    }

    /// Describes an external address, including who announces it.
    fn of(&self, address: IpAddr) -> ExternalAddress {
        let holder = self.holders.0.get(&address);
        ExternalAddress {
            address,
            bgp_peers: self.bgp_peers.get(&address).cloned().unwrap_or_default(),
            holder: holder.map(ToString::to_string),
            node: match holder {
                Some(Holder::Node(name)) => Some(name.clone()),
                _ => None,
            },
        }
    }
}

/// Returns the next page of a selection. The page's `next` field says where to continue, and is
/// `None` after the last Service.
pub(super) fn page(
    compiler: &SharedCompiler,
    mut selection: ServiceSelection,
    announcers: &Announcers,
) -> ServicePage {
    let mut services = Vec::new();
    let mut items = 0;
    while items < PAGE_ITEMS {
        let found = first_selected(&selection, &compiler.lock());
        selection.after = found.as_ref().map(|(key, _)| key.to_string());
        let Some((key, extract)) = found else { break };
        let service = listed_service(&key, &extract, announcers);
        items += service_items(&service);
        services.push(service);
    }
    ServicePage {
        services,
        next: selection.after,
    }
}

/// How much a Service counts towards [`PAGE_ITEMS`].
fn service_items(service: &ListedService) -> usize {
    1 + service.ports.iter().map(port_items).sum::<usize>()
        + service.external_addresses.len()
        + service.source_ranges.as_ref().map_or(0, Vec::len)
        + service.problems.len()
}

/// Converts a Service for the listing, truncating it at [`SERVICE_ITEMS`].
fn listed_service(name: &str, extract: &Extract, announcers: &Announcers) -> ListedService {
    let service = &extract.service;
    let mut ports = Vec::new();
    let mut room = SERVICE_ITEMS;
    let mut is_truncated = false;
    for mut used in extract.ports() {
        is_truncated = room <= used.endpoints.len();
        used.endpoints.truncate(room);
        let port = listed_port(&used);
        room = room.saturating_sub(port_items(&port));
        ports.push(port);
        if is_truncated {
            break;
        }
    }
    let external = service
        .load_balancer_ips
        .iter()
        .chain(&service.external_ips);
    let problems = extract.problems.iter().map(|problem| ListedProblem {
        text: problem.to_string(),
        remedy: problem.remedy().to_owned(),
    });
    ListedService {
        name: name.to_owned(),
        internal_policy: service.internal_policy,
        external_policy: service.external_policy,
        affinity_s: service.affinity,
        source_ranges: service.source_ranges.as_deref().map(Vec::from),
        health_check_port: service.health_check_port,
        external_addresses: external.map(|address| announcers.of(*address)).collect(),
        // The CLI fills these in from the status, as it does when kube-proxy is used.
        egress_addresses: Vec::new(),
        egress_exclude: Vec::new(),
        ports,
        is_truncated,
        problems: problems.collect(),
    }
}

/// The first Service after `selection.after` that is within the selection's scope.
fn first_selected(selection: &ServiceSelection, compiler: &Compiler) -> Option<(Key, Extract)> {
    // The scope is one Service, a namespace, or all. The keys in it are adjacent, and begin with
    // `prefix`.
    let (prefix, is_exact) = match &selection.scope {
        Some(name) if name.contains('/') => (name.clone(), true),
        Some(namespace) => (format!("{namespace}/"), false),
        None => (String::new(), false),
    };
    let start = match selection.after.as_deref() {
        Some(after) if after >= prefix.as_str() => Bound::Excluded(after),
        _ => Bound::Included(prefix.as_str()),
    };
    let (key, _) = compiler
        .services()
        .range::<str, _>((start, Bound::Unbounded))
        .next()?;
    let rest = key.strip_prefix(&prefix)?;
    if is_exact && !rest.is_empty() {
        return None;
    }
    Some((key.clone(), compiler.extract(key)?))
}

fn listed_port(used: &PortUse) -> ListedPort {
    let frontends = used.routes.iter().map(|(frontend, route)| ListedFrontend {
        address: SocketAddr::new(frontend.address, frontend.port),
        kind: kind_name(route.kind).to_owned(),
        endpoints: route.endpoints.len(),
        external_endpoints: route.local.as_deref().map(<[_]>::len),
    });
    let endpoints = used
        .endpoints
        .iter()
        .map(|(address, endpoint, unused)| ListedEndpoint {
            address: *address,
            node: endpoint.node.as_deref().map(str::to_owned),
            state: endpoint_state(endpoint),
            unused: unused.map(|reason| reason.to_string()),
        });
    let port = &used.port.port;
    ListedPort {
        name: port.name.to_string(),
        port: port.number,
        protocol: port.protocol,
        frontends: frontends.collect(),
        endpoints: endpoints.collect(),
    }
}

/// How much a port counts towards the limits of a page and of a Service.
fn port_items(port: &ListedPort) -> usize {
    1 + port.frontends.len() + port.endpoints.len()
}

fn kind_name(kind: FrontendKind) -> &'static str {
    match kind {
        FrontendKind::ClusterIp => "ClusterIP",
        FrontendKind::NodePort => "NodePort",
        FrontendKind::LoadBalancer => "LoadBalancer",
        FrontendKind::ExternalIp => "ExternalIP",
    }
}

fn endpoint_state(endpoint: &Endpoint) -> EndpointState {
    if endpoint.is_ready {
        EndpointState::Ready
    } else if endpoint.is_terminating {
        EndpointState::Terminating
    } else {
        EndpointState::NotReady
    }
}

#[cfg(test)]
mod tests;
