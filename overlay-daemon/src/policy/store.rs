//! The watched objects, in the format of `policy.json`. Release 0.1.0 wrote that file, and we read
//! it if a node is upgraded while the API server is unreachable.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use policy::{ClusterNetworkPolicy, Compiler, LabeledNodes, Namespace, NetworkPolicy, Pod};
use serde::Deserialize;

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

#[derive(Debug, Default, Deserialize)]
pub(super) struct ObjectStore {
    pub namespaces: Objects<Namespace>,
    pub policies: Objects<NetworkPolicy>,
    #[serde(default)]
    pub cluster_policies: Objects<ClusterNetworkPolicy>,
    pub pods: Objects<Pod>,
    /// The peer that may notify us of each pod's addresses, keyed by pod UID.
    #[serde(default)]
    pub peers: Objects<str>,
    /// Keyed by pod UID.
    #[serde(default)]
    pub workloads: Objects<::flows::Workload>,
    /// `None` until they are listed. The file has them only if a policy selects nodes.
    #[serde(default)]
    pub labeled_nodes: Option<LabeledNodes>,
}

impl ObjectStore {
    pub fn contains(&self, source: WatchedKind, id: &str) -> bool {
        match source {
            WatchedKind::Namespaces => self.namespaces.contains_key(id),
            WatchedKind::Policies => self.policies.contains_key(id),
            WatchedKind::ClusterPolicies => self.cluster_policies.contains_key(id),
            WatchedKind::Pods => self.pods.contains_key(id),
        }
    }

    /// Whether the stored policies need the pods of other nodes. Only then does the file have all
    /// of them.
    pub fn needs_remote_pods(&self) -> bool {
        let mut compiler = Compiler::default();
        for policy in self.policies.values() {
            compiler.set_policy(policy);
        }
        for policy in self.cluster_policies.values() {
            compiler.set_cluster_policy(policy);
        }
        compiler.needs_remote_pods()
    }

    /// Whether a stored policy has a `nodes` peer.
    pub fn selects_nodes(&self) -> bool {
        let mut policies = self.cluster_policies.values();
        policies.any(|policy| policy.selects_nodes())
    }

    /// The objects of one kind with their ids.
    pub fn into_objects(self, source: WatchedKind) -> Vec<(Arc<str>, WatchedObject)> {
        fn wrap<T>(
            objects: Objects<T>,
            variant: fn(Arc<T>) -> WatchedObject,
        ) -> Vec<(Arc<str>, WatchedObject)> {
            let objects = objects.into_iter();
            objects.map(|(id, object)| (id, variant(object))).collect()
        }
        match source {
            WatchedKind::Namespaces => wrap(self.namespaces, WatchedObject::Namespace),
            WatchedKind::Policies => wrap(self.policies, WatchedObject::Policy),
            WatchedKind::ClusterPolicies => {
                wrap(self.cluster_policies, WatchedObject::ClusterPolicy)
            }
            WatchedKind::Pods => {
                let with_peer = |(id, pod)| {
                    let object = WatchedObject::Pod {
                        pod,
                        peer: self.peers.get(&id).cloned(),
                        workload: self.workloads.get(&id).cloned(),
                        is_terminating: false,
                    };
                    (id, object)
                };
                self.pods.into_iter().map(with_peer).collect()
            }
        }
    }
}
