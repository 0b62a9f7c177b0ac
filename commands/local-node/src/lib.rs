//! What commands read from the host on which they run: its daemon, its firewall and its kernel.
//! Both `diagnosis` and `host-setup` build on it.
//!
//! # Terms
//! - An *opening* is traffic that the host's firewall has to accept: new connections to ports on
//!   this host, or forwarded packets for one of the cluster's address ranges.
//! - A *blockade* is another program's firewall chain that refuses openings. It is *certain* unless
//!   a rule that we cannot evaluate might accept the packets.
//!
//! # Layout
//! - [`client`], [`api`], [`first_results`]: requests to the daemon's status API
//! - [`firewall`]: what a node needs from the host's firewall, and the rules that refuse it
//! - [`packet_filter`]: other programs' firewall rules
//! - [`kernel`]: the kernel features that a configuration uses

pub mod api;
pub mod client;
pub mod firewall;
pub mod first_results;
pub mod kernel;
pub mod packet_filter;

use node_api::config::{Config, MembershipKind};

/// The word for a workload in messages: "pod" on Kubernetes, and "container" elsewhere.
pub fn workload(config: &Config) -> &'static str {
    if config.membership == MembershipKind::Kubernetes {
        "pod"
    } else {
        "container"
    }
}
