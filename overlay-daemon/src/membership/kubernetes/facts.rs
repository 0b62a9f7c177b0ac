//! Derives the [`NodeFacts`] from all Nodes, including ones that are not peers.
//!
//! The *reporters* are the few nodes that create cluster-wide Kubernetes Events, which every node
//! would otherwise duplicate.

use std::collections::BTreeMap;
use std::net::IpAddr;

use itertools::Itertools;
use k8s_client::{Key, stored_objects};
use node_api::config::Config;

use super::api::{ENDPOINTS, KubeNode};
use super::node_set::pod_cidrs;
use crate::kube::progress::Origin;
use crate::membership::source::{NodeFacts, OwnFacts};

/// The cluster autoscaler sets this taint before it deletes a Node.
const DELETION_TAINT: &str = "ToBeDeletedByClusterAutoscaler";
/// How many nodes act as reporters. More than one, because a ready Node's daemon can be down.
const REPORTERS: usize = 3;

#[derive(Debug)]
pub(super) struct FactCollector {
    node: String,
    nodes: BTreeMap<Key, NodeSummary>,
    own: OwnFacts,
}

#[derive(Clone, Debug, PartialEq)]
struct NodeSummary {
    addresses: Box<[IpAddr]>,
    can_report: bool,
}

/// Reads the facts from the journal, using blocking I/O.
pub fn stored_node_facts(config: &Config) -> Option<NodeFacts> {
    let mut collector = FactCollector::new(config);
    for (key, node) in stored_objects(&node_api::state_files::NODES.path(&config.state_dir))? {
        collector.update(&key, Some(&node));
    }
    Some(collector.facts(Origin::Disk))
}

impl FactCollector {
    pub fn new(config: &Config) -> Self {
        Self {
            node: config.node_name.clone(),
            nodes: BTreeMap::new(),
            own: OwnFacts::default(),
        }
    }

    /// Adds, replaces or removes a Node; returns whether the facts may have changed.
    pub fn update(&mut self, key: &Key, node: Option<&KubeNode>) -> bool {
        let is_own = **key == self.node;
        let Some(node) = node else {
            self.own.is_leaving |= is_own;
            return self.nodes.remove(key).is_some();
        };
        if is_own {
            self.own = own_facts(node);
        }
        let is_unready = node
            .status
            .conditions
            .iter()
            .any(|condition| condition.kind == "Ready" && condition.status != "True");
        let summary = NodeSummary {
            addresses: node.addresses().map(|(_, address)| address).collect(),
            // The annotation shows that a daemon has run on the Node.
            can_report: !is_unready && node.metadata.annotations.contains_key(ENDPOINTS),
        };
        let previous = self.nodes.insert(key.clone(), summary.clone());
        is_own || previous != Some(summary)
    }

    /// The current facts. The reporters are the first nodes by name that can report.
    pub fn facts(&self, origin: Origin) -> NodeFacts {
        // The Nodes that sort before this one.
        let earlier = self
            .nodes
            .iter()
            .take_while(|(name, _)| ***name < *self.node);
        NodeFacts {
            origin,
            addresses: self
                .nodes
                .values()
                .flat_map(|node| &node.addresses)
                .copied()
                .collect(),
            own: self.own.clone(),
            is_reporter: origin == Origin::ApiServer
                && earlier.filter(|(_, node)| node.can_report).count() < REPORTERS,
        }
    }
}

fn own_facts(node: &KubeNode) -> OwnFacts {
    let primary = node
        .addresses()
        .unique_by(|(kind, address)| (*kind, address.is_ipv4()));
    OwnFacts {
        labels: node.metadata.labels.clone(),
        primary_addresses: primary.map(|(_, address)| address).collect(),
        pod_cidrs: pod_cidrs(node),
        is_leaving: node.metadata.deletion_timestamp.is_some()
            || node
                .spec
                .taints
                .iter()
                .any(|taint| taint.key == DELETION_TAINT),
    }
}
