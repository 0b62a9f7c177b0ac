//! `heddle trace` asks what the applied policies would do with a connection.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::flow::Reason;

/// A connection after destination NAT.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Question {
    pub client: IpAddr,
    pub server: IpAddr,
    /// The IP protocol number.
    pub protocol: u8,
    /// The destination port. Without one, only rules for all ports match.
    pub port: Option<u16>,
    /// Whether the server's node sees the client's node as the source.
    pub is_masqueraded: bool,
}

/// The answer of one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// The connection is allowed, by these policies if any apply.
    Allowed(Reason),
    /// These policies refuse the connection.
    Refused(Reason),
    /// The node drops this address's packets because it knows no pod with that address.
    NotAdmitted(IpAddr),
    /// Why the node cannot be asked.
    Unknown(String),
}
