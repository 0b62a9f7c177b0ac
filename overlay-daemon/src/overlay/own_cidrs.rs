//! Routes that reject packets to this node's pod CIDRs while the bridge does not exist.
//!
//! Routers learn a route to these CIDRs as soon as the node owns them, but the bridge is only
//! created with the first pod. Until then, our default route would bounce each packet back to the
//! router until its TTL expired.

use ipnetwork::IpNetwork;
use netlink::Handle;
use node_api::config::{Config, Routing};
use node_api::names::OWN_CIDR_METRIC;

use super::reject_routes;

#[derive(Debug, Default)]
pub(super) struct OwnCidrRoutes {
    /// Whether the last write left no routes, in which case there is nothing to repair.
    are_absent: bool,
}

impl OwnCidrRoutes {
    /// Installs reject routes for `cidrs` if routers know this node's CIDRs, through BGP or native
    /// routing, and removes the routes otherwise. Returns the number of routes changed.
    pub fn write(
        &mut self,
        handle: &mut Handle,
        cidrs: &[IpNetwork],
        config: &Config,
    ) -> netlink::Result<usize> {
        let is_routed = config.bgp.is_some() || config.routing == Routing::Native;
        let cidrs = if is_routed { cidrs } else { &[] };
        if cidrs.is_empty() && self.are_absent {
            return Ok(0);
        }
        self.are_absent = false;
        let count = reject_routes::replace(handle, cidrs, OWN_CIDR_METRIC)?;
        self.are_absent = cidrs.is_empty();
        Ok(count)
    }
}
