//! Finds the interfaces through which packets for cluster addresses would leave the cluster if the
//! route to a node or to the bridge were missing. The guard in `firewall::default_route` filters on
//! these interfaces.

use std::collections::{BTreeMap, BTreeSet};

use ipnetwork::IpNetwork;
use netlink::{Handle, Link};
use node_api::config::Config;
use node_api::contains;

use super::foreign_routes;

/// The *exits*, by interface name. An exit is an interface with a route to a network that contains
/// a cluster CIDR and is larger than it. Usually that route is the default route.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exits(pub BTreeMap<String, Exit>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exit {
    pub is_bridge: bool,
    /// The parts of the cluster CIDRs that other programs route through this interface on purpose.
    pub exceptions: BTreeSet<IpNetwork>,
}

impl Exits {
    /// Reads the exits from the kernel. The result is empty if the `default_route` guard is off.
    /// The `uplink` always counts as an exit, because it may gain a default route while the daemon
    /// is stopped.
    pub(super) fn read(
        handle: &mut Handle,
        config: &Config,
        uplink: &str,
    ) -> netlink::Result<Self> {
        if !config.guards_default_route() {
            return Ok(Self::default());
        }
        let ranges = || config.cluster_cidrs.iter();
        let is_inside = |to| ranges().any(|range| contains(*range, to));
        let is_larger = |to| !is_inside(to) && ranges().any(|range| contains(to, *range));
        let is_relevant = |to| is_inside(to) || is_larger(to);
        let mut exits = BTreeMap::new();
        if let Some(link) = handle.link(uplink)? {
            exits.insert(link.name.clone(), Exit::new(&link, BTreeSet::new()));
        }
        for (link, destinations) in foreign_routes::by_interface(handle, config, is_relevant)? {
            let (inside, larger): (BTreeSet<_>, _) =
                destinations.into_iter().partition(|to| is_inside(*to));
            let is_exit = !larger.is_empty() || exits.contains_key(&link.name);
            if is_exit && !config.previous_devices.contains(&link.name) {
                exits.insert(link.name.clone(), Exit::new(&link, inside));
            }
        }
        Ok(Self(exits))
    }
}

impl Exit {
    fn new(link: &Link, exceptions: BTreeSet<IpNetwork>) -> Self {
        Self {
            is_bridge: link.kind.as_deref() == Some("bridge"),
            exceptions,
        }
    }
}
