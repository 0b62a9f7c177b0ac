//! Warnings in the status document.

use serde::{Deserialize, Serialize};

use crate::Severity;

/// A problem that does not affect this node's readiness.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Warning {
    /// Subject of the warning.
    pub about: About,
    /// Severity.
    pub verdict: Severity,
    /// A sentence that names the affected object.
    pub text: String,
    /// How to correct it.
    pub remedy: String,
}

/// Subject of a [`Warning`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum About {
    /// The encryption keys of gossip.
    Keys,
    /// The exchange of gossip datagrams.
    Gossip,
    /// The clocks of the nodes.
    Clock,
    /// The etcd cluster.
    Etcd,
    /// The Kubernetes API server.
    Api,
    /// The ports of the daemon.
    Ports,
    /// NetworkPolicies.
    Policy,
    /// Sessions with BGP peers.
    Bgp,
    /// The addresses of this node and the ranges of its pods.
    Addresses,
    /// Services and their external addresses.
    Services,
    /// Multicast between nodes.
    Multicast,
}
