//! The external addresses of Services.

use ipnetwork::IpNetwork;

use super::{Announce, Config};

impl Config {
    /// The ranges of the external addresses of Services that the nodes attract.
    pub fn announced_ranges(&self) -> Vec<IpNetwork> {
        self.bgp_with_pools()
            .into_iter()
            .flat_map(|bgp| [bgp.services, bgp.external_ips])
            .flatten()
            .chain(self.pool_networks(Announce::Layer2))
            .collect()
    }
}
