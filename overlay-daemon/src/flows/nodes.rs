//! Maps addresses to nodes.
//!
//! A node's *endpoints* are its underlay addresses. Its *overlay addresses* are the first two
//! addresses of its pod CIDR, which belong to the VXLAN device and the bridge.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use flows::End;
use ipnetwork::IpNetwork;
use node_api::{Interner, overlay_addresses};
use tokio::sync::watch;

use crate::core::State;
use crate::membership::{Membership, OwnNode};

/// An index of all nodes. It is built on demand, so a node without flows never pays for it.
#[derive(Debug)]
pub(super) struct NodeIndex {
    own_name: Arc<str>,
    membership: watch::Receiver<Membership>,
    own_endpoints: watch::Receiver<Vec<IpAddr>>,
    /// Lets flows share node names across rebuilds of the index.
    names: Interner<str>,
    by_endpoint: HashMap<IpAddr, Arc<str>>,
    /// Sorted by the first address.
    pod_cidrs: Vec<PodCidr>,
}

#[derive(Debug)]
struct PodCidr {
    cidr: IpNetwork,
    node: Arc<str>,
    /// A remote node's underlay address in the same family. Policies use it to match that node's
    /// overlay addresses.
    endpoint: Option<IpAddr>,
}

impl NodeIndex {
    pub fn new(own_name: &str, state: &State) -> Self {
        Self {
            own_name: own_name.into(),
            membership: state.watch(),
            own_endpoints: state.shared::<OwnNode>().endpoints.subscribe(),
            names: Interner::default(),
            by_endpoint: HashMap::new(),
            pod_cidrs: Vec::new(),
        }
    }

    /// Rebuilds the index if the nodes have changed.
    pub fn update(&mut self) {
        // An error means that the sender is gone, so nothing can change any more.
        let has_changed = self.membership.has_changed().unwrap_or(false)
            || self.own_endpoints.has_changed().unwrap_or(false);
        if !has_changed {
            return;
        }
        let own_endpoints = self.own_endpoints.borrow_and_update().clone();
        let membership = self.membership.borrow_and_update();
        let nodes = membership.nodes.clone();
        let own_cidrs = membership.own_cidrs.clone();
        drop(membership);
        self.by_endpoint.clear();
        self.pod_cidrs.clear();
        for node in &nodes {
            let mut name = node.name.as_str().into();
            self.names.share(&mut name);
            self.add(&name, &node.endpoints, &node.pod_cidrs);
        }
        self.add(&self.own_name.clone(), &own_endpoints, &own_cidrs);
        self.pod_cidrs.sort_by_key(|entry| entry.cidr.network());
    }

    fn add(&mut self, name: &Arc<str>, endpoints: &[IpAddr], cidrs: &[IpNetwork]) {
        let names = endpoints.iter().map(|address| (*address, name.clone()));
        self.by_endpoint.extend(names);
        // Flows show a peer's underlay address in place of its overlay address. This node's own
        // overlay addresses are shown as they are.
        let endpoints = if self.is_own(name) { &[] } else { endpoints };
        self.pod_cidrs.extend(cidrs.iter().map(|cidr| {
            let same_family = endpoints
                .iter()
                .find(|address| address.is_ipv4() == cidr.is_ipv4());
            PodCidr {
                cidr: *cidr,
                node: name.clone(),
                endpoint: same_family.copied(),
            }
        }));
    }

    /// Builds the flow end for an address, leaving the pod unset. A remote node's overlay address
    /// is replaced with its underlay address.
    pub fn end(&self, address: IpAddr) -> End {
        let node = self.by_endpoint.get(&address).cloned();
        let mut end = End {
            address,
            is_node: node.is_some(),
            node,
            pod: None,
        };
        // Only the last CIDR that begins at or before the address can contain it.
        let next = self
            .pod_cidrs
            .partition_point(|entry| entry.cidr.network() <= address);
        if let Some(entry) = self.pod_cidrs[..next].last()
            && entry.cidr.contains(address)
        {
            end.node = Some(entry.node.clone());
            if overlay_addresses(entry.cidr).any(|own| own == address) {
                end.is_node = true;
                end.address = entry.endpoint.unwrap_or(address);
            }
        }
        end
    }

    pub fn is_own(&self, node: &str) -> bool {
        *self.own_name == *node
    }
}
