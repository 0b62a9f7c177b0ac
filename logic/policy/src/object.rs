//! Namespaces, pods and nodes, reduced to the fields that policies depend on.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

pub use base::Protocol;
use serde::{Deserialize, Serialize};

pub type Labels = BTreeMap<String, String>;

/// No object has this label: keys cannot contain spaces.
const UNKNOWN: &str = "labels unknown";

/// Placeholder labels for a pod that the API server hasn't reported. Every policy that might select
/// the pod isolates it, but only policies that select all pods allow anything. As a peer, the pod
/// only matches selectors that have no pod requirements.
pub fn unknown_labels() -> Labels {
    Labels::from([(UNKNOWN.to_owned(), String::new())])
}

/// Whether these are the [`unknown_labels`].
pub(crate) fn are_unknown(labels: &Labels) -> bool {
    labels.contains_key(UNKNOWN)
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Namespace {
    pub name: String,
    /// Labels, including `kubernetes.io/metadata.name`, which the API server adds.
    pub labels: Labels,
}

/// A pod on any node. Clones share their strings, because there may be thousands of pods and a
/// workload's replicas have the same labels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pod {
    /// Identifies the pod, since names and addresses get reused.
    pub uid: Arc<str>,
    pub namespace: Arc<str>,
    pub name: Arc<str>,
    pub labels: Arc<Labels>,
    /// `status.podIPs`; empty until the pod has an address.
    pub addresses: Vec<IpAddr>,
    /// Whether the pod uses the network of its node. No policy selects such a pod, and only an
    /// `ipBlock` matches it.
    pub is_host_network: bool,
    /// Whether the pod runs on the node that the rules are for.
    pub is_local: bool,
    /// Whether the phase is `Succeeded` or `Failed`, in which case the pod no longer has an
    /// address. A pod that is being deleted keeps its address until it reaches one of these phases.
    pub has_ended: bool,
    /// `metadata.creationTimestamp` in seconds since 1970. If several pods have the same address,
    /// it belongs to the newest; ties go to the greater UID.
    pub created: u64,
    /// The named ports, in container order.
    pub ports: Arc<[NamedPort]>,
}

/// Another node in the cluster. Its packets to pods have a different source address when they go
/// through the overlay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// The node's addresses outside of the pod network.
    pub addresses: Vec<IpAddr>,
    /// The node's addresses in the pod network. An `ipBlock` matches one of these if it contains
    /// any of `addresses` in the same family.
    pub overlay_addresses: Vec<IpAddr>,
}

/// A node as the `nodes` peers of ClusterNetworkPolicies see it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabeledNode {
    /// The node's labels as `key=value`. Nodes can share these strings, because there may be
    /// thousands of nodes with dozens of labels each.
    pub labels: Box<[Arc<str>]>,
    /// The addresses in `status.addresses`, and the node's addresses in the pod network.
    pub addresses: Box<[IpAddr]>,
}

/// All nodes of a cluster, including the one that the rules are for.
pub type LabeledNodes = Arc<[Arc<LabeledNode>]>;

impl LabeledNode {
    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        let mut labels = self.labels.iter();
        labels.find_map(|label| label.strip_prefix(key)?.strip_prefix('='))
    }
}

/// A named container port.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NamedPort {
    /// If a pod uses a name twice for the same protocol, the first port wins, as it does for
    /// Services.
    pub name: String,
    pub protocol: Protocol,
    /// `containerPort`.
    pub number: u16,
}
