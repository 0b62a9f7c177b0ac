//! The watched objects, in the format of `policy.json`. That file of 0.1.0 serves a node that is upgraded while the API
//! server is unreachable.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use policy::{ClusterNetworkPolicy, Compiler, LabeledNodes, Namespace, NetworkPolicy, Pod};
use serde::Deserialize;

/// A watched kind of objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Namespaces,
    Policies,
    ClusterPolicies,
    Pods,
}

impl Source {
    pub const ALL: [Self; 4] = [
        Self::Namespaces,
        Self::Policies,
        Self::ClusterPolicies,
        Self::Pods,
    ];
}

impl fmt::Display for Source {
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
pub(super) enum Object {
    Namespace(Arc<Namespace>),
    Policy(Arc<NetworkPolicy>),
    ClusterPolicy(Arc<ClusterNetworkPolicy>),
    Pod {
        pod: Arc<Pod>,
        /// `spec.nodeName` of a remote pod on the pod network that has not ended.
        peer: Option<Arc<str>>,
        workload: Option<Arc<::flows::Workload>>,
        /// Whether the pod is being deleted.
        is_terminating: bool,
    },
}

/// By id: the name of a namespace or ClusterNetworkPolicy, `namespace/name` of a NetworkPolicy, and the UID of a pod.
type Objects<T> = BTreeMap<Arc<str>, Arc<T>>;

#[derive(Debug, Default, Deserialize)]
pub(super) struct Store {
    pub namespaces: Objects<Namespace>,
    pub policies: Objects<NetworkPolicy>,
    #[serde(default)]
    pub cluster_policies: Objects<ClusterNetworkPolicy>,
    pub pods: Objects<Pod>,
    /// The peers that may notify addresses, by the UID of the pod.
    #[serde(default)]
    pub peers: Objects<str>,
    /// By the UID of the pod.
    #[serde(default)]
    pub workloads: Objects<::flows::Workload>,
    /// `None` until they are listed. The file has them only if a policy selects nodes.
    #[serde(default)]
    pub labeled_nodes: Option<LabeledNodes>,
}

impl Store {
    pub fn contains(&self, source: Source, id: &str) -> bool {
        match source {
            Source::Namespaces => self.namespaces.contains_key(id),
            Source::Policies => self.policies.contains_key(id),
            Source::ClusterPolicies => self.cluster_policies.contains_key(id),
            Source::Pods => self.pods.contains_key(id),
        }
    }

    /// Whether the stored policies need the pods of other nodes. Only then does the file have all of them.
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
    pub fn into_objects(self, source: Source) -> Vec<(Arc<str>, Object)> {
        fn wrap<T>(objects: Objects<T>, variant: fn(Arc<T>) -> Object) -> Vec<(Arc<str>, Object)> {
            let objects = objects.into_iter();
            objects.map(|(id, object)| (id, variant(object))).collect()
        }
        match source {
            Source::Namespaces => wrap(self.namespaces, Object::Namespace),
            Source::Policies => wrap(self.policies, Object::Policy),
            Source::ClusterPolicies => wrap(self.cluster_policies, Object::ClusterPolicy),
            Source::Pods => {
                let with_peer = |(id, pod)| {
                    let peer = self.peers.get(&id).cloned();
                    let workload = self.workloads.get(&id).cloned();
                    (
                        id,
                        Object::Pod {
                            pod,
                            peer,
                            workload,
                            is_terminating: false,
                        },
                    )
                };
                self.pods.into_iter().map(with_peer).collect()
            }
        }
    }
}
