//! Interns the namespaces, labels, ports and node names that many pods have in common. This saves
//! more than half of the memory for a pod.

use node_api::Interner;
use policy::{Labels, NamedPort, Pod};

#[derive(Debug, Default)]
pub(super) struct SharedParts {
    namespaces: Interner<str>,
    labels: Interner<Labels>,
    ports: Interner<[NamedPort]>,
    pub nodes: Interner<str>,
    pub workloads: Interner<::flows::Workload>,
}

impl SharedParts {
    /// Replaces a new pod's parts with shared copies.
    pub fn share(&mut self, pod: &mut Pod) {
        self.namespaces.share(&mut pod.namespace);
        self.labels.share(&mut pod.labels);
        self.ports.share(&mut pod.ports);
    }
}
