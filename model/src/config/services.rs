//! The key `services`.

use ipnetwork::IpNetwork;

use super::validate::invalid;
use super::{Announce, Config, MembershipKind};
use crate::Problem;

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

    pub(super) fn validate_services(&self) -> Result<(), Problem> {
        if self.services && self.membership != MembershipKind::Kubernetes {
            let cause = "it is true, but Services come from the API server and \"membership\" is not \"kubernetes\"";
            return Err(invalid("services", cause, "set it to false"));
        }
        Ok(())
    }
}
