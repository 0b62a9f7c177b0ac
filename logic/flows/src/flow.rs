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
    /// Who has opened the connections.
    pub client: End,
    /// Who has received them, or would have. For a Service, this is the endpoint.
    pub server: End,
    /// The node that the server saw as the source instead of the client. Only the flows of a
    /// cluster show it.
    #[serde(default)]
    pub masqueraded_by: Option<Arc<End>>,
    /// The number of the IP protocol: 6 for TCP, 17 for UDP.
    pub protocol: u8,
    /// The port of the server, if the protocol has ports.
    pub port: Option<u16>,
    /// The destination that the client has used last, if it was translated.
    pub service: Option<Service>,
    /// The names of a server outside of the cluster, if the client's node has seen them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<Arc<Lookup>>,
    /// What has happened to the connections.
    pub verdict: Verdict,
    /// Whether they are allowed attempts of TCP, none of which the server has accepted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unanswered: bool,
    /// What has decided about the last one.
    pub reason: Reason,
    /// The number of connections. Each packet of a refused attempt counts, so repetitions do too.
    pub count: u64,
    /// The time of the first one.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub first: Timestamp,
    /// The time of the last one.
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

/// What has happened to a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The connection has passed the nodes that report it.
    Allowed,
    /// A policy or a guard has rejected or dropped it.
    Refused,
}

/// What has decided about a connection. Policies are `namespace/name` or
/// `ClusterNetworkPolicy/name`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Reason {
    /// The policy of the client that allows or denies it, or those that isolate the client without
    /// allowing it.
    pub egress: Vec<Arc<str>>,
    /// The policy of the server that allows or denies the connection, or those that isolate the
    /// server without allowing it.
    pub ingress: Vec<Arc<str>>,
    /// The guard that has dropped it, or `no common network` or `internal network`.
    pub guard: Option<Arc<str>>,
}
