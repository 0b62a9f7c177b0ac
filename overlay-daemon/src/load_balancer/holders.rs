//! Publishes which node announces which address.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

/// The holder of each Service address in the pools with `announce = "layer2"`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holders(pub BTreeMap<IpAddr, Holder>);

/// Who answers ARP or NDP for an address, as far as this node can tell.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    Node(String),
    /// A host that sends no heartbeats.
    Unknown,
    /// The election has just begun.
    Pending,
    /// No node on the segment holds the address.
    Nobody,
    /// This node is not on the address's segment.
    OtherSegment,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Node(name) => name,
            Self::Unknown => "an unknown host",
            Self::Pending => "nobody yet",
            Self::Nobody => "nobody",
            Self::OtherSegment => "another segment",
        })
    }
}
