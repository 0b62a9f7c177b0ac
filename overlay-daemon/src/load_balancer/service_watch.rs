//! The Services with external addresses, and where their ready endpoints are: what BGP, ARP and NDP announce.

mod objects;

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use k8s_client::{Client, Event, Key, Subscription};
use model::Problem;

use self::objects::{EndpointSlice, Service};

/// The addresses of interest. Controllers assign those of load balancers, but everyone who may create a Service can choose its
/// `externalIPs`. Therefore both have their own ranges.
#[derive(Clone, Debug)]
pub(crate) struct Ranges {
    pub load_balancers: Vec<IpNetwork>,
    pub external_ips: Vec<IpNetwork>,
}

impl Ranges {
    pub fn contains(&self, address: IpAddr) -> bool {
        contains(&self.load_balancers, address) || contains(&self.external_ips, address)
    }
}

/// The nearest ready endpoint of a Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Readiness {
    None,
    Remote,
    Local,
}

/// Follows Services and EndpointSlices.
pub(crate) struct ServiceWatch {
    node: String,
    ranges: Ranges,
    services: Subscription<Service>,
    slices: Subscription<EndpointSlice>,
    external: Objects<ExternalService>,
    endpoints: Objects<ReadyEndpoints>,
}

impl ServiceWatch {
    pub fn new(client: &Client, node: &str, ranges: Ranges) -> Self {
        Self {
            node: node.to_owned(),
            ranges,
            services: client.subscribe(),
            slices: client.subscribe(),
            external: Objects::new(),
            endpoints: Objects::new(),
        }
    }

    /// Returns when a result may have changed. It is cancel safe.
    pub async fn changed(&mut self) {
        loop {
            let has_changed = tokio::select! {
                event = self.services.next() => self.external.apply(event, |service| external_service(service, &self.ranges)),
                event = self.slices.next() => self.endpoints.apply(event, |slice| ready_endpoints(slice, &self.node)),
            };
            if has_changed {
                return;
            }
        }
    }

    /// The Services with an address in the ranges. `None` while a list is incomplete.
    pub fn services(&self) -> Option<impl Iterator<Item = (&ExternalService, Readiness)>> {
        if !self.external.is_synced || !self.endpoints.is_synced {
            return None;
        }
        let mut services: BTreeMap<_, _> = self
            .external
            .current
            .iter()
            .map(|(key, service)| (key, (service, Readiness::None)))
            .collect();
        for ready in self.endpoints.current.values() {
            if let Some((_, readiness)) = services.get_mut(&ready.service) {
                *readiness = ready.nearest.max(*readiness);
            }
        }
        Some(services.into_values())
    }

    /// Whether the first lists have taken so long that a copy on disk should be used.
    pub fn is_overdue(&self) -> bool {
        self.external.is_overdue || self.endpoints.is_overdue
    }

    /// Why the Services are not known, or not updated.
    pub fn problem(&self) -> Option<Problem> {
        self.external
            .problem
            .as_ref()
            .or(self.endpoints.problem.as_ref())
            .cloned()
    }
}

/// The relevant objects of one kind, and the state of their watch.
struct Objects<T> {
    current: BTreeMap<Key, T>,
    is_synced: bool,
    is_overdue: bool,
    problem: Option<Problem>,
}

impl<T: Clone + PartialEq> Objects<T> {
    fn new() -> Self {
        Self {
            current: BTreeMap::new(),
            is_synced: false,
            is_overdue: false,
            problem: None,
        }
    }

    /// `convert` returns `None` for an irrelevant object. Returns whether the result may have changed.
    fn apply<R>(&mut self, event: Event<R>, convert: impl FnOnce(R) -> Option<T>) -> bool {
        match event {
            Event::Set { key, object, .. } => {
                let new = convert(object);
                let old = match new.clone() {
                    Some(value) => self.current.insert(key, value),
                    None => self.current.remove(&key),
                };
                return old != new && self.is_synced;
            }
            Event::Remove { key, .. } => {
                return self.current.remove(&key).is_some() && self.is_synced;
            }
            Event::Listing { .. } | Event::Restored => self.is_synced = false,
            Event::Synced { .. } => self.is_synced = true,
            Event::Overdue => self.is_overdue = true,
            Event::Failed(failure) => self.problem = Some(failure.error.problem),
            Event::Recovered => self.problem = None,
        }
        true
    }
}

/// A Service with an external address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExternalService {
    pub addresses: Vec<IpAddr>,
    /// `externalTrafficPolicy: Local`.
    pub is_local: bool,
}

/// `None` if the Service has no address in the ranges.
fn external_service(service: Service, ranges: &Ranges) -> Option<ExternalService> {
    let Service { spec, status } = service;
    let assigned = status.load_balancer.ingress.into_iter().flatten();
    let chosen = spec.external_ips.into_iter().flatten();
    let addresses: Vec<IpAddr> = assigned
        .map(|ingress| (ingress.ip, &ranges.load_balancers))
        .chain(chosen.map(|address| (address, &ranges.external_ips)))
        .filter_map(|(address, ranges)| address.parse().ok().filter(|ip| contains(ranges, *ip)))
        .collect();
    (!addresses.is_empty()).then(|| ExternalService {
        addresses,
        is_local: spec.external_traffic_policy == "Local",
    })
}

fn contains(ranges: &[IpNetwork], address: IpAddr) -> bool {
    ranges.iter().any(|range| range.contains(address))
}

/// An EndpointSlice with a ready endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ReadyEndpoints {
    service: Key,
    nearest: Readiness,
}

/// `None` if no endpoint is ready.
fn ready_endpoints(slice: EndpointSlice, node: &str) -> Option<ReadyEndpoints> {
    let service = slice.metadata.labels.service_name?;
    let nodes: Vec<_> = slice
        .endpoints
        .iter()
        .flatten()
        // A missing condition means ready.
        .filter(|endpoint| endpoint.conditions.ready != Some(false))
        .map(|endpoint| endpoint.node_name.as_deref())
        .collect();
    (!nodes.is_empty()).then(|| ReadyEndpoints {
        service: format!("{}/{service}", slice.metadata.namespace).into(),
        nearest: if nodes.contains(&Some(node)) {
            Readiness::Local
        } else {
            Readiness::Remote
        },
    })
}
