//! The connections between one client and one port of a server.

use std::net::IpAddr;
use std::sync::Arc;

use jiff::Timestamp;
use policy::Lookup;
use serde::{Deserialize, Serialize};

use crate::end::End;

/// All connections with the same client, server, port and verdict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Flow {
    /// The end that opened the connections.
    pub client: End,
    /// The end that received the connections, or would have. For a Service, this is the endpoint.
    pub server: End,
    /// The node whose address the server saw instead of the client's. Only set in cluster-wide
    /// listings.
    #[serde(default)]
    pub masqueraded_by: Option<Arc<End>>,
    /// The IP protocol number: 6 for TCP, 17 for UDP.
    pub protocol: u8,
    /// The server's port, if the protocol has ports.
    pub port: Option<u16>,
    /// The destination that the client last used, if it was translated.
    pub service: Option<Service>,
    /// The DNS names of a server outside the cluster, if the client's node saw them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<Arc<Lookup>>,
    /// Whether the connections were allowed or refused.
    pub verdict: Verdict,
    /// Whether these are allowed TCP attempts, none of which the server accepted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unanswered: bool,
    /// Why the last connection was allowed or refused.
    pub reason: Reason,
    /// The number of connections. Every packet of a refused attempt counts, including
    /// retransmissions.
    pub count: u64,
    /// The time of the first connection.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub first: Timestamp,
    /// The time of the last connection.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub last: Timestamp,
}

impl Flow {
    /// The most recent domain name that the client resolved to the server.
    pub fn domain(&self) -> Option<&Arc<str>> {
        self.dns.as_ref()?.names.first()
    }

    /// Whether the client is the server's own node, as with kubelet probes.
    pub(crate) fn is_from_own_node(&self) -> bool {
        self.client.is_node
            && self.client.node.is_some()
            && self.client.node == self.server.node
            && self.masqueraded_by.is_none()
    }

    /// Whether the client connected through the `default/kubernetes` Service.
    pub(crate) fn is_to_api_service(&self) -> bool {
        self.service
            .as_ref()
            .is_some_and(|service| service.name.as_deref() == Some("default/kubernetes"))
    }
}

/// A destination before its translation: a Service, a node port or a host port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Service {
    /// The address.
    pub address: IpAddr,
    /// The port.
    pub port: u16,
    /// `namespace/name`, if it is a known Service.
    pub name: Option<Arc<str>>,
}

/// Whether a connection was allowed or refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The reporting nodes let the connection through.
    Allowed,
    /// A policy or a guard rejected or dropped the connection.
    Refused,
}

/// Why a connection was allowed or refused. Policies are named `namespace/name` or
/// `ClusterNetworkPolicy/name`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Reason {
    /// The egress policy that allows or denies the connection, or else the policies that isolate
    /// the client without allowing the connection.
    pub egress: Vec<Arc<str>>,
    /// The ingress policy that allows or denies the connection, or else the policies that isolate
    /// the server without allowing the connection.
    pub ingress: Vec<Arc<str>>,
    /// The name of the guard that dropped the connection. If network isolation dropped it, this is
    /// the reason instead: `no common network`, `internal network` or `port not allowed`.
    pub guard: Option<Arc<str>>,
}
