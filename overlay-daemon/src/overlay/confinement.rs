//! Decides which traffic must stay inside the VPN that the setting `underlay` names. The chain in
//! `firewall::vpn_only` enforces it.

use std::collections::BTreeSet;

use ipnetwork::IpNetwork;
use netlink::Handle;
use node_api::config::{Config, MembershipKind};
use node_api::contains;

use super::foreign_routes;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Confinement {
    /// The VPN's address ranges. Peers outside these ranges stay reachable on other interfaces.
    pub vpn_ranges: Vec<IpNetwork>,
    /// The interface and destination of other programs' routes that send part of the VPN or cluster
    /// ranges elsewhere, such as to a second tunnel or an overlapping network.
    pub exceptions: BTreeSet<(String, IpNetwork)>,
}

impl Confinement {
    /// Returns `None` if `underlay` isn't set, or if other programs may also route the cluster's
    /// ranges: on Kubernetes, with BGP, and during a migration.
    pub(super) fn read(
        handle: &mut Handle,
        config: &Config,
        uplink: &str,
        vpn_ranges: Vec<IpNetwork>,
    ) -> netlink::Result<Option<Self>> {
        if config.underlay.is_none()
            || config.membership == MembershipKind::Kubernetes
            || config.bgp.is_some()
            || !config.previous_devices.is_empty()
        {
            return Ok(None);
        }
        let is_inside = |destination| {
            let mut ranges = vpn_ranges.iter().chain(&config.cluster_cidrs);
            ranges.any(|range| contains(*range, destination))
        };
        let mut exceptions = BTreeSet::new();
        for (link, destinations) in foreign_routes::by_interface(handle, config, is_inside)? {
            if link.name != uplink {
                exceptions.extend(destinations.into_iter().map(|to| (link.name.clone(), to)));
            }
        }
        Ok(Some(Self {
            vpn_ranges,
            exceptions,
        }))
    }
}
