//! The addresses under which the membership source knows this node.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// This node's addresses that peers send packets to; they use no others. Empty if the membership
/// source accepts whatever the node publishes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownAddresses {
    pub preferred: Vec<IpAddr>,
    /// Used if this host has none of the preferred ones.
    pub other: Vec<IpAddr>,
    /// Whether the source takes these for addresses behind NAT.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_hidden: bool,
}

impl KnownAddresses {
    /// Treats all of the addresses as preferred.
    pub fn new(preferred: Vec<IpAddr>) -> Self {
        Self {
            preferred,
            ..Self::default()
        }
    }

    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// All addresses, the preferred ones first.
    pub fn iter(&self) -> impl Iterator<Item = IpAddr> + use<'_> {
        self.preferred.iter().chain(&self.other).copied()
    }
}
