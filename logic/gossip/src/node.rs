//! A node as its peers see it.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

/// What a node publishes about itself. The kernel objects for a peer are derived from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Unique name in the cluster.
    pub name: String,
    /// Underlay addresses that accept VXLAN, at most one per address family.
    pub endpoints: Vec<IpAddr>,
    /// MAC address of the VTEP.
    pub vtep_mac: [u8; 6],
    /// Node CIDRs, at most one per address family; empty until the node owns one.
    pub pod_cidrs: Vec<IpNetwork>,
    /// Public keys of the WireGuard devices; `None` if the node does not encrypt.
    #[serde(default)]
    pub tunnel_keys: Option<TunnelKeys>,
}

/// The public keys of a node's two WireGuard devices. To replace a key, the traffic moves to the other device first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TunnelKeys {
    /// The key of each device; usually the same one.
    pub keys: [[u8; 32]; 2],
    /// Whether peers should use the second device, because the key of the first one is about to change.
    pub uses_second: bool,
}

impl TunnelKeys {
    /// Whether the node is replacing its key, which requires the second device.
    pub fn is_rotating(&self) -> bool {
        self.uses_second || self.keys[0] != self.keys[1]
    }
}

/// How hosts of other sites reach a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// At its own addresses.
    Local,
    /// At this address, which a router translates.
    Public(IpAddr),
    /// Not at all: they can only answer.
    Hidden,
}

impl Reach {
    /// The address of [`Reach::Public`].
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
