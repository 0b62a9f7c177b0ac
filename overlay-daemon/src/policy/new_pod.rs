//! A new pod with its addresses, as plugins report it to the daemon and nodes to their peers.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The body of `POST /pods`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct AdmissionRequest {
    #[serde(flatten)]
    pub pod: NewPod,
    /// The namespace and the name are empty if the runtime does not pass them.
    pub namespace: String,
    pub name: String,
}

/// A pod that a plugin is about to start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NewPod {
    /// The UID in Kubernetes; empty for pods outside Kubernetes.
    pub uid: String,
    /// The addresses that IPAM has assigned.
    pub addresses: Vec<IpAddr>,
}

impl NewPod {
    pub(super) fn is_in_kubernetes(&self) -> bool {
        !self.uid.is_empty()
    }
}
