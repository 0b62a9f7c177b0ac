//! The layer 2 segments to which this node is connected.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::route::MAIN_TABLE;
use netlink::{Handle, LeasedAddress, Mac, RouteFilter};
use node_api::names::{DEVICE, PROTOCOL};

/// One address family of a working Ethernet link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Interface {
    pub index: u32,
    pub name: String,
    pub mac: Mac,
    /// The node's own addresses; at least one.
    pub addresses: Vec<IpAddr>,
    /// The destinations that are reached without a router.
    pub on_link: Vec<IpNetwork>,
    pub routers: BTreeSet<IpAddr>,
}

impl Interface {
    /// The length of the longest prefix by which an address is in the segment.
    pub fn prefix_of(&self, address: IpAddr) -> Option<u8> {
        self.on_link
            .iter()
            .filter(|network| network.contains(address))
            .map(IpNetwork::prefix)
            .max()
    }
}

/// The interfaces whose segment overlaps a pool, except for those of the pods.
pub(super) fn read(
    handle: &mut Handle,
    bridge: &str,
    pools: &[IpNetwork],
    leased: &BTreeSet<LeasedAddress>,
) -> netlink::Result<Vec<Interface>> {
    let mut own: BTreeMap<_, Vec<IpAddr>> = BTreeMap::new();
    for address in handle.addresses(None)? {
        let (link, ip) = (address.index, address.network.ip());
        let is_link_local = matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local());
        if !is_link_local && !ip.is_loopback() && !leased.contains(&LeasedAddress { link, ip }) {
            own.entry((link, ip.is_ipv4())).or_default().push(ip);
        }
    }
    let mut interfaces = Vec::new();
    for ((index, is_ipv4), addresses) in own {
        let Some(link) = handle.link_by_index(index)? else {
            continue;
        };
        let is_for_pods = link.name == bridge || link.name.starts_with(DEVICE);
        let is_usable = link.carrier && !is_for_pods && link.kind.as_deref() != Some("dummy");
        let Some(mac) = link.mac.filter(|mac| is_usable && *mac != Mac::default()) else {
            continue;
        };
        let mut routes = handle.routes(RouteFilter {
            dev: Some(index),
            table: Some(MAIN_TABLE),
            protocol: None,
        })?;
        routes.retain(|route| route.dst.is_ipv4() == is_ipv4 && route.protocol != Some(PROTOCOL));
        let on_link = routes.iter().filter(|route| {
            route.gw.is_none() && route.nexthop_id.is_none() && route.dst.prefix() > 0
        });
        let on_link: Vec<_> = on_link.map(|route| route.dst).collect();
        if on_link
            .iter()
            .cartesian_product(pools)
            .any(|(network, pool)| node_api::overlap(*network, *pool))
        {
            let routers = routes.iter().filter_map(|route| route.gw).collect();
            interfaces.push(Interface {
                index,
                name: link.name,
                mac,
                addresses,
                on_link,
                routers,
            });
        }
    }
    Ok(interfaces)
}
