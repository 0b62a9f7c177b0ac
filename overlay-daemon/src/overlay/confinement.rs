//! Decides which traffic must stay inside the VPN that the setting `underlay` names. The chain in
//! `firewall::vpn_only` enforces it.

use std::collections::BTreeSet;

use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::{Handle, RouteFilter};
use node_api::config::{Config, MembershipKind};
use node_api::contains;
use node_api::names::{PROTOCOL, is_overlay_device};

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
        let mut routes = handle.routes(RouteFilter::default())?;
        routes.retain(|route| {
            let mut ranges = vpn_ranges.iter().chain(&config.cluster_cidrs);
            route.protocol != Some(PROTOCOL) && ranges.any(|range| contains(*range, route.dst))
        });
        let mut exceptions = BTreeSet::new();
        for index in routes.iter().filter_map(|route| route.dev).unique() {
            // The link may have just been deleted.
            let Some(link) = handle.link_by_index(index)? else {
                continue;
            };
            if link.name == uplink || link.name == config.bridge || is_overlay_device(&link.name) {
                continue;
            }
            let through_link = routes.iter().filter(|route| route.dev == Some(index));
            exceptions.extend(through_link.map(|route| (link.name.clone(), route.dst)));
        }
        Ok(Some(Self {
            vpn_ranges,
            exceptions,
        }))
    }
}
