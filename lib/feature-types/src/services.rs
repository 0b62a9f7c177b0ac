//! Service frontends and related settings.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use base::Protocol;
use serde::{Deserialize, Serialize};

/// The address, protocol and port at which clients reach a Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Frontend {
    pub address: IpAddr,
    pub protocol: Protocol,
    pub port: u16,
}

impl fmt::Display for Frontend {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(
            f,
            "{}/{}",
            SocketAddr::new(self.address, self.port),
            self.protocol
        )
    }
}

/// `internalTrafficPolicy` or `externalTrafficPolicy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrafficPolicy {
    /// Endpoints on all nodes.
    #[default]
    Cluster,
    /// Only endpoints on this node.
    Local,
}

/// Size budgets for Services. A Service's size is the estimated number of nftables set elements
/// that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The budget for all Services in one namespace.
    pub namespace: usize,
    /// The budget for the whole cluster.
    pub total: usize,
}

impl Default for Limits {
    /// Sized for the 150,000 pods that Kubernetes supports: with three ports each they fit in one
    /// namespace, and with 30 ports each in the cluster.
    fn default() -> Self {
        Self {
            namespace: 500_000,
            total: 5_000_000,
        }
    }
}

/// The `[conntrack]` section of the configuration. It mirrors kube-proxy's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Conntrack {
    /// Raises `nf_conntrack_max` to this number per CPU core, up to 1,048,576; 0 leaves it
    /// unchanged.
    pub max_per_core: u32,
    /// Minimum value of `nf_conntrack_max`; it may exceed that upper limit.
    pub min: u32,
    /// Timeout for idle TCP connections; 0 leaves it unchanged.
    pub tcp_established_seconds: u32,
    /// Timeout for half-closed TCP connections; 0 leaves it unchanged.
    pub tcp_close_wait_seconds: u32,
    /// Timeout for UDP flows; 0 leaves it unchanged.
    pub udp_seconds: u32,
    /// Timeout for long-lived UDP flows with replies; 0 leaves it unchanged.
    pub udp_stream_seconds: u32,
    /// Whether to set `nf_conntrack_tcp_be_liberal`. Without it, a reply outside the TCP window is
    /// not translated, and can reset its connection.
    pub tcp_be_liberal: bool,
}

impl Default for Conntrack {
    fn default() -> Self {
        Self {
            max_per_core: 32_768,
            min: 131_072,
            tcp_established_seconds: 86_400,
            // The kernel's default of one minute would drop the NAT state of half-closed
            // connections.
            tcp_close_wait_seconds: 3600,
            udp_seconds: 0,
            udp_stream_seconds: 0,
            tcp_be_liberal: true,
        }
    }
}
