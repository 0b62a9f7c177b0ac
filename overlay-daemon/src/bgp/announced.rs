//! What the sessions announce.

use std::net::IpAddr;

use ipnetwork::IpNetwork;

/// What is announced to all peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Announced {
    pub prefixes: Vec<IpNetwork>,
    /// This node's underlay addresses, the next hops of prefixes whose address family differs from that of the session.
    pub next_hops: Vec<IpAddr>,
}
