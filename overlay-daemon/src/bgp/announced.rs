//! What the sessions announce.

use std::net::IpAddr;

use ipnetwork::IpNetwork;

/// The prefixes to announce to every peer, and this node's underlay addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Announced {
    pub prefixes: Vec<IpNetwork>,
    /// This node's underlay addresses.
    pub endpoints: Vec<IpAddr>,
    /// The name of the interface that has the `endpoints`.
    pub uplink: Option<String>,
}
