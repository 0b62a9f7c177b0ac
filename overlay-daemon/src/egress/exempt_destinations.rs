//! The destinations for which pods do not use their egress address.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnetwork::{IpNetwork, Ipv4Network};
use node_api::config::Config;

/// Routers don't forward link-local packets, so the holder would reach a different host than the
/// pod's own node would.
const IPV4_LINK_LOCAL: IpNetwork = IpNetwork::V4(
    Ipv4Network::new_checked(Ipv4Addr::new(169, 254, 0, 0), 16).expect("a valid prefix length"),
);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ExemptDestinations {
    /// The pods, `masquerade_exclude`, and link-local and multicast addresses.
    pub networks: Vec<IpNetwork>,
    /// The addresses of all nodes.
    pub nodes: BTreeSet<IpAddr>,
}

impl ExemptDestinations {
    /// Creates the destinations with an empty set of nodes.
    pub fn new(config: &Config) -> Self {
        let excluded = config.excluded_destinations();
        Self {
            networks: excluded.chain([IPV4_LINK_LOCAL]).collect(),
            nodes: BTreeSet::new(),
        }
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.nodes.contains(&address) || services::within(&self.networks, address)
    }
}
