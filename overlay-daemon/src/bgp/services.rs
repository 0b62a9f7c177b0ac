//! The external addresses of Services that are announced with this node's pod CIDRs.
//!
//! An address is announced if a pod of the Service is ready; with `externalTrafficPolicy: Local`, only if such a pod is on this node.
//! Controllers assign the addresses of load balancers, but everyone who may create a Service can choose its `externalIPs`. Therefore both have
//! their own ranges.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use self::objects::{EndpointSlice, Service};
use crate::config::{Bgp, Config};
use crate::core::cache::Cache;
use crate::core::{self, State};
use crate::kube::{Client, Event, Key};
use crate::model::Problem;

mod objects;

/// What the API server has reported.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ServiceAddresses {
    /// The addresses to announce. `None` before all Services and endpoints are known, unless an earlier daemon has stored them.
    pub addresses: Option<BTreeSet<IpAddr>>,
    /// Why they are not known, or not updated.
    pub problem: Option<Problem>,
}

/// The content of `services.json`.
#[derive(Serialize, Deserialize)]
struct StoredAddresses {
    addresses: BTreeSet<IpAddr>,
}

/// Watches Services and EndpointSlices, and publishes the addresses in the ranges of `speaker`.
pub(super) async fn run(
    state: &State,
    config: &Config,
    speaker: &Bgp,
    out: watch::Sender<ServiceAddresses>,
) -> Infallible {
    let cache = Cache::new(
        state,
        config.state_dir.join("services.json"),
        "after a restart, the addresses of Services are announced only when the API server is reachable",
    );
    match Client::shared(state, config).await {
        Ok(client) => follow(&client, &config.node_name, speaker, &cache, &out).await,
        // The membership source reports the same problem and ends the daemon.
        Err(_) => std::future::pending().await,
    }
}

async fn follow(
    client: &Client,
    node: &str,
    speaker: &Bgp,
    cache: &Cache<StoredAddresses>,
    out: &watch::Sender<ServiceAddresses>,
) -> Infallible {
    let mut services = client.subscribe::<Service>();
    let mut slices = client.subscribe::<EndpointSlice>();
    let (mut external, mut endpoints) = (Objects::new(), Objects::new());
    let mut stored = cache.load().map(|stored| stored.addresses);
    let mut addresses = None;
    loop {
        let has_changed = tokio::select! {
            event = services.next() => {
                external.apply(event, |service| external_service(service, speaker))
            }
            event = slices.next() => endpoints.apply(event, |slice| ready_endpoints(slice, node)),
        };
        if !has_changed {
            continue;
        }
        if external.is_synced && endpoints.is_synced {
            let current = announced(&external.current, &endpoints.current);
            if stored.as_ref() != Some(&current) {
                stored = Some(current.clone());
                cache.store(StoredAddresses { addresses: current });
            }
            addresses.clone_from(&stored);
        } else if addresses.is_none() && (external.is_overdue || endpoints.is_overdue) {
            // The ranges may have been changed since the addresses were stored.
            let is_allowed = |address: &IpAddr| {
                contains(&speaker.services, *address) || contains(&speaker.external_ips, *address)
            };
            addresses = stored
                .as_ref()
                .map(|stored| stored.iter().copied().filter(is_allowed).collect());
        }
        let new = ServiceAddresses {
            addresses: addresses.clone(),
            problem: external
                .problem
                .as_ref()
                .or(endpoints.problem.as_ref())
                .cloned(),
        };
        core::publish(out, new);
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
struct ExternalService {
    addresses: Vec<IpAddr>,
    /// `externalTrafficPolicy: Local`.
    is_local: bool,
}

/// `None` if the Service has no address in the ranges of `speaker`.
fn external_service(service: Service, speaker: &Bgp) -> Option<ExternalService> {
    let Service { spec, status } = service;
    let assigned = status.load_balancer.ingress.into_iter().flatten();
    let chosen = spec.external_ips.into_iter().flatten();
    let addresses: Vec<IpAddr> = assigned
        .map(|ingress| (ingress.ip, &speaker.services))
        .chain(chosen.map(|address| (address, &speaker.external_ips)))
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
    /// Whether a ready endpoint is on this node.
    has_local: bool,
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
        has_local: nodes.contains(&Some(node)),
    })
}

fn announced(
    external: &BTreeMap<Key, ExternalService>,
    endpoints: &BTreeMap<Key, ReadyEndpoints>,
) -> BTreeSet<IpAddr> {
    endpoints
        .values()
        .filter_map(|ready| {
            let service = external.get(&ready.service)?;
            (ready.has_local || !service.is_local).then_some(&service.addresses)
        })
        .flatten()
        .copied()
        .collect()
}

#[cfg(test)]
mod tests;
