//! The decoded Services and EndpointSlices, and which nodes can serve an external address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::model::{Endpoint, Key, Service, Slice, TrafficPolicy, replace};

/// The objects by `NAMESPACE/NAME`.
#[derive(Debug, Default)]
pub struct Store {
    services: BTreeMap<Key, Arc<Service>>,
    slices: BTreeMap<Key, Arc<Slice>>,
    /// Pairs of a Service and one of its slices.
    members: BTreeSet<(Key, Key)>,
}

/// Where clients outside the cluster are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Served {
    /// There is no usable endpoint.
    Nowhere,
    /// Only at other nodes.
    Elsewhere,
    Here,
}

impl Store {
    /// Adds, replaces or removes a Service. Returns whether it has changed.
    pub fn set_service(&mut self, key: Key, service: Option<Arc<Service>>) -> bool {
        let is_new = self.services.get(&key) != service.as_ref();
        if is_new {
            replace(&mut self.services, key, service);
        }
        is_new
    }

    /// Adds, replaces or removes an EndpointSlice. Returns the Services that this affects.
    pub fn set_slice(&mut self, key: Key, slice: Option<Arc<Slice>>) -> Vec<Key> {
        if self.slices.get(&key) == slice.as_ref() {
            return Vec::new();
        }
        let old = replace(&mut self.slices, key.clone(), slice.clone());
        if let Some(old) = &old {
            self.members.remove(&(old.service.clone(), key.clone()));
        }
        if let Some(new) = &slice {
            self.members.insert((new.service.clone(), key));
        }
        old.iter()
            .chain(&slice)
            .map(|slice| slice.service.clone())
            .collect()
    }

    pub fn services(&self) -> &BTreeMap<Key, Arc<Service>> {
        &self.services
    }

    pub fn slices(&self) -> &BTreeMap<Key, Arc<Slice>> {
        &self.slices
    }

    /// The slices of a Service with their keys, in the order of the keys.
    pub fn slices_of(&self, service: &Key) -> impl Iterator<Item = (&Key, &Slice)> + Clone {
        // The pairs of a Service are adjacent, and the empty key precedes all of its slices.
        self.members
            .range((service.clone(), Key::default())..)
            .take_while(move |(owner, _)| owner == service)
            .filter_map(|(_, key)| Some((key, &**self.slices.get(key)?)))
    }

    /// The endpoints that should receive new connections to a Service's address: the ready
    /// endpoints in its family or, if there are none, the terminating ones that are still serving.
    pub fn usable_endpoints(
        &self,
        service: &Key,
        address: IpAddr,
    ) -> impl Iterator<Item = (&Slice, &Endpoint)> {
        let all = self
            .slices_of(service)
            .flat_map(|(_, slice)| {
                slice
                    .endpoints
                    .iter()
                    .map(move |endpoint| (slice, endpoint))
            })
            .filter(move |(_, endpoint)| endpoint.address.is_ipv4() == address.is_ipv4());
        let has_ready = all.clone().any(|(_, endpoint)| endpoint.is_ready);
        all.filter(move |(_, endpoint)| {
            if has_ready {
                endpoint.is_ready
            } else {
                endpoint.is_draining()
            }
        })
    }

    /// Whether `node` can serve an external address of a Service.
    pub fn served(&self, key: &Key, address: IpAddr, node: &str) -> Served {
        let Some(service) = self.services.get(key) else {
            return Served::Nowhere;
        };
        let mut usable = self.usable_endpoints(key, address).peekable();
        if usable.peek().is_none() {
            return Served::Nowhere;
        }
        // With the policy `Cluster`, each node forwards to the endpoints of all nodes.
        if service.external_policy == TrafficPolicy::Cluster
            || usable.any(|(_, endpoint)| endpoint.node.as_deref() == Some(node))
        {
            Served::Here
        } else {
            Served::Elsewhere
        }
    }
}
