//! The pods that a Service selects, for features other than policies.

use std::net::IpAddr;

use crate::object::Labels;

/// Selects the pods of a namespace that have all of these labels.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServiceSelector {
    pub namespace: String,
    pub labels: Labels,
}

/// An address whose owner is a selected pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SelectedAddress {
    pub address: IpAddr,
    /// Whether the pod runs on this node.
    pub is_local: bool,
}

impl ServiceSelector {
    pub(crate) fn matches(&self, labels: &Labels) -> bool {
        let mut required = self.labels.iter();
        required.all(|(key, value)| labels.get(key) == Some(value))
    }
}
