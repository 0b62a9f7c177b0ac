//! A node as its peers see it.

use std::net::IpAddr;

pub use feature_types::members::{Node, TunnelKeys};
use serde::{Deserialize, Serialize};

/// How hosts of other sites reach a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Directly, at its own addresses.
    Local,
    /// At this public address, which a router translates.
    Public(IpAddr),
    /// Other sites can't initiate contact; they can only reply.
    Hidden,
}

impl Reach {
    pub fn public(self) -> Option<IpAddr> {
        match self {
            Self::Public(address) => Some(address),
            Self::Local | Self::Hidden => None,
        }
    }
}

/// Result of failure detection for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Liveness {
    /// Answers probes.
    Alive,
    /// Missed a probe, or not yet probed since this process started.
    Suspect,
    /// Did not refute the suspicion in time.
    Down,
}
