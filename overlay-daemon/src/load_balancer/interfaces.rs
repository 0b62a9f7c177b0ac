//! The layer 2 segments to which this node is connected.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use base::IpFamily;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::route::MAIN_TABLE;
use netlink::{Handle, LeasedAddress, Link, Mac, Route, RouteFilter};
use node_api::config::Config;
use node_api::names::{DEVICE, PROTOCOL};

/// One address family of a working Ethernet link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SegmentInterface {
    pub index: u32,
    pub name: String,
    pub mac: Mac,
    /// The node's own addresses; at least one.
    pub addresses: Vec<IpAddr>,
    /// The destinations that are reached without a router.
    pub on_link: Vec<IpNetwork>,
    pub routers: BTreeSet<IpAddr>,
}

impl SegmentInterface {
    /// The length of the longest on-link prefix that contains `address`.
    pub fn prefix_of(&self, address: IpAddr) -> Option<u8> {
        self.on_link
            .iter()
            .filter(|network| network.contains(address))
            .map(IpNetwork::prefix)
            .max()
    }
}

/// Returns the index of the interface to use for an address. Among the interfaces that its pool
/// allows, this is the first with the longest matching prefix.
pub(super) fn position_for<'a>(
    interfaces: impl Iterator<Item = &'a SegmentInterface>,
    config: &Config,
    address: IpAddr,
) -> Option<usize> {
    let pool = config.pool_of(address);
    interfaces
        .enumerate()
        .filter(|(_, interface)| pool.is_none_or(|pool| pool.selects_interface(&interface.name)))
        .filter_map(|(position, interface)| Some((position, interface.prefix_of(address)?)))
        .min_by_key(|(_, prefix)| Reverse(*prefix))
        .map(|(position, _)| position)
}

/// Lists the interfaces whose segment overlaps a pool, excluding pod interfaces. `leased` holds the
/// node's load balancer addresses, which don't count as its own.
pub(super) fn read(
    handle: &mut Handle,
    bridge: &str,
    pools: &[IpNetwork],
    leased: &BTreeSet<LeasedAddress>,
) -> netlink::Result<Vec<SegmentInterface>> {
    let mut interfaces = Vec::new();
    for ((index, Reverse(family)), addresses) in own_addresses(handle, leased)? {
        let Some(link) = handle.link_by_index(index)? else {
            continue;
        };
        let Some(mac) = usable_mac(&link, bridge) else {
            continue;
        };
        let mut routes = handle.routes(RouteFilter {
            dev: Some(index),
            table: Some(MAIN_TABLE),
            protocol: None,
        })?;
        // Skip Heddle's routes, which lead to pods on other nodes.
        routes.retain(|route| {
            IpFamily::of(route.dst.ip()) == family && route.protocol != Some(PROTOCOL)
        });
        // A route without a gateway is on-link. Skip default routes, which would put every address
        // on the segment.
        let on_link: Vec<_> = routes
            .iter()
            .filter(|route| route.gw.is_none() && route.nexthop_id.is_none())
            .map(|route| route.dst)
            .filter(|network| network.prefix() > 0)
            .collect();
        let overlaps_pool = on_link
            .iter()
            .cartesian_product(pools)
            .any(|(network, pool)| node_api::overlap(*network, *pool));
        if overlaps_pool {
            interfaces.push(SegmentInterface {
                index,
                name: link.name,
                mac,
                addresses,
                on_link,
                routers: routes
                    .iter()
                    .filter_map(Route::gateway_of_own_family)
                    .collect(),
            });
        }
    }
    Ok(interfaces)
}

/// Addresses by interface index and family, IPv6 first.
type AddressesByLink = BTreeMap<(u32, Reverse<IpFamily>), Vec<IpAddr>>;

/// The addresses of this node, without link-local, loopback and leased ones.
fn own_addresses(
    handle: &mut Handle,
    leased: &BTreeSet<LeasedAddress>,
) -> netlink::Result<AddressesByLink> {
    let mut own = AddressesByLink::new();
    for address in handle.addresses(None)? {
        let link = address.index;
        let ip = address.network.ip();
        let is_link_local = matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local());
        if !is_link_local && !ip.is_loopback() && !leased.contains(&LeasedAddress { link, ip }) {
            own.entry((link, Reverse(IpFamily::of(ip))))
                .or_default()
                .push(ip);
        }
    }
    Ok(own)
}

/// The MAC address of a link, if it is a working Ethernet link that leads to other hosts and not to
/// pods.
fn usable_mac(link: &Link, bridge: &str) -> Option<Mac> {
    let is_for_pods = link.name == bridge || link.name.starts_with(DEVICE);
    if !link.carrier || is_for_pods || link.kind.as_deref() == Some("dummy") {
        return None;
    }
    // The default MAC is all zeros, like the loopback interface's.
    link.mac.filter(|mac| *mac != Mac::default())
}
