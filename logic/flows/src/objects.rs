//! The cluster's current objects, against which recorded flows are evaluated.

use std::collections::HashMap;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use policy::{ClusterNetworkPolicy, LabeledNodes, Namespace, NetworkPolicy};
use serde::{Deserialize, Serialize};

use crate::end::{End, Pod};

/// Everything that policy verdicts depend on, except pods.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Objects {
    pub namespaces: Vec<Namespace>,
    pub policies: Vec<NetworkPolicy>,
    pub cluster_policies: Vec<ClusterNetworkPolicy>,
    pub nodes: LabeledNodes,
    pub pod_cidrs: Vec<IpNetwork>,
    /// Why the objects may be out of date with the API server.
    pub outdated: Option<String>,
}

impl Objects {
    pub fn has_namespace(&self, name: &str) -> bool {
        self.namespaces.iter().any(|found| found.name == name)
    }
}

/// The pods that exist, by UID.
#[derive(Debug)]
pub(crate) struct CurrentPods<'a>(HashMap<&'a str, &'a Arc<Pod>>);

impl<'a> CurrentPods<'a> {
    pub fn new(pods: &'a [Arc<Pod>]) -> Self {
        Self(pods.iter().map(|pod| (&*pod.uid, pod)).collect())
    }

    /// An end's pod with its current labels, or with the recorded labels if the pod has been
    /// deleted. `None` for ends that policies match only by address: nodes and their host-network
    /// pods, containers outside Kubernetes, and other hosts.
    pub fn of(&self, end: &'a End) -> Option<&'a Arc<Pod>> {
        let pod = end.pod.as_ref();
        let recorded = pod.filter(|pod| pod.namespace.is_some() && !end.is_node)?;
        Some(self.0.get(&*recorded.uid).copied().unwrap_or(recorded))
    }
}
