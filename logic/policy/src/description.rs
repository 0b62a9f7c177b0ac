//! What a daemon reports about its rules: the response to `GET /policy`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::RuleSet;

/// The rules that are applied on this node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Description {
    /// The pods of this node, as `namespace/name`, with their addresses.
    pub pods: BTreeMap<String, Vec<IpAddr>>,
    pub rules: RuleSet,
    /// The newest versions of the objects that the rules reflect.
    pub versions: Versions,
    /// Which pods `versions.pods` covers. Other pods have no effect on the rules.
    pub pod_scope: PodScope,
}

/// Which pods are watched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PodScope {
    Node,
    #[default]
    Cluster,
}

/// The newest `metadata.resourceVersion` for each kind of object, or 0 before the first change.
/// Since Kubernetes 1.35, the API guarantees that these are increasing numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    pub namespaces: u64,
    pub network_policies: u64,
    /// 0 if the ClusterNetworkPolicy CRD isn't installed.
    pub cluster_network_policies: u64,
    /// 0 while a policy is waiting for the list of all pods.
    pub pods: u64,
}
