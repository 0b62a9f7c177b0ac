//! Stores the Kubernetes objects that the policy feature watches.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use policy::{ClusterNetworkPolicy, LabeledNodes, Namespace, NetworkPolicy, Pod};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WatchedKind {
    Namespaces,
    Policies,
    ClusterPolicies,
    Pods,
}

impl WatchedKind {
    pub const ALL: [Self; 4] = [
        Self::Namespaces,
        Self::Policies,
        Self::ClusterPolicies,
        Self::Pods,
    ];
}

impl fmt::Display for WatchedKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Namespaces => "namespaces",
            Self::Policies => "NetworkPolicies",
            Self::ClusterPolicies => "ClusterNetworkPolicies",
            Self::Pods => "pods",
        })
    }
}

#[derive(Clone, Debug)]
pub(super) enum WatchedObject {
    Namespace(Arc<Namespace>),
    Policy(Arc<NetworkPolicy>),
    ClusterPolicy(Arc<ClusterNetworkPolicy>),
    Pod {
        pod: Arc<Pod>,
        /// `spec.nodeName` of a remote pod on the pod network that has not ended.
        peer: Option<Arc<str>>,
        workload: Option<Arc<::flows::Workload>>,
        is_terminating: bool,
    },
}

/// Objects keyed by id: the name for a namespace or ClusterNetworkPolicy, `namespace/name` for a
/// NetworkPolicy, and the UID for a pod.
type Objects<T> = BTreeMap<Arc<str>, Arc<T>>;

#[derive(Debug, Default)]
pub(super) struct ObjectStore {
    pub namespaces: Objects<Namespace>,
    pub policies: Objects<NetworkPolicy>,
    pub cluster_policies: Objects<ClusterNetworkPolicy>,
    pub pods: Objects<Pod>,
    /// The peer that may notify us of each pod's addresses, keyed by pod UID.
    pub peers: Objects<str>,
    /// Keyed by pod UID.
    pub workloads: Objects<::flows::Workload>,
    /// `None` until the Nodes have been listed.
    pub labeled_nodes: Option<LabeledNodes>,
}

impl ObjectStore {
    /// Whether a stored policy has a `nodes` peer.
    pub fn selects_nodes(&self) -> bool {
        let mut policies = self.cluster_policies.values();
        policies.any(|policy| policy.selects_nodes())
    }
}
