//! `useInterfaceNetwork`: the addresses, routes and rules that a device has on the host. The kernel
//! deletes them when the device is moved to the pod.

use cni::{IpConfig, Result};
use netlink::address::{self, Address};
use netlink::route::MAIN_TABLE;
use netlink::{Handle, Link, Request, Route, RouteFilter, SourceRule};

use crate::shared::error::kernel;
use crate::shared::interface::LINK_SCOPE;
use crate::shared::links;
use crate::shared::subnet::is_ipv6_link_local;
use crate::shared::undo::Undo;

/// `RTPROT_KERNEL` and `RTPROT_RA`: the kernel adds these routes in the pod as well.
const AUTOMATIC: [Option<u8>; 2] = [Some(2), Some(9)];

/// The network configuration of a device on the host.
#[derive(Clone, Debug)]
pub struct HostNetwork {
    addresses: Vec<Address>,
    routes: Vec<Route>,
    /// The routing rules that direct one of `addresses` to a table used by `routes`.
    rules: Vec<SourceRule>,
}

impl HostNetwork {
    /// Reads `device`'s configuration, and registers an undo action that restores it if ADD fails.
    pub fn save(host: &mut Handle, device: &Link, undo: &mut Undo<'_>) -> Result<Self> {
        let network = Self::read(host, device)?;
        let saved = network.clone();
        let name = device.name.clone();
        undo.push("the removal of the device's addresses", move || {
            saved.restore(&name)
        });
        Ok(network)
    }

    fn read(host: &mut Handle, device: &Link) -> Result<Self> {
        let mut addresses = host.addresses(Some(device.index)).map_err(kernel)?;
        // The kernel recreates link-local and autoconfigured IPv6 addresses by itself. An IPv4
        // address from DHCP becomes permanent in the pod, as with the reference plugin.
        addresses.retain(|address| {
            let ip = address.network.ip();
            ip.is_ipv4() || (address.permanent && !is_ipv6_link_local(ip))
        });
        let mut routes = host
            .routes(RouteFilter::link(device.index))
            .map_err(kernel)?;
        routes.retain(|route| {
            !AUTOMATIC.contains(&route.protocol) && !is_ipv6_link_local(route.dst.ip())
        });
        // The kernel accepts a gateway only if a route to it exists.
        routes.sort_by_key(|route| route.gw.is_some());
        let mut rules = host.rules().map_err(kernel)?;
        // A rule with prefix length 0 matches all sources, and is not specific to the device.
        rules.retain(|rule| {
            let mut tables = routes.iter().map(|route| route.table.unwrap_or(MAIN_TABLE));
            let mut sources = addresses.iter().map(|address| address.network.ip());
            rule.source.prefix() > 0
                && tables.any(|table| table == rule.table)
                && sources.any(|source| rule.source.contains(source))
        });
        Ok(Self {
            addresses,
            routes,
            rules,
        })
    }

    /// The addresses as entries of the result, whose only interface is the device.
    pub fn result_ips(&self) -> impl Iterator<Item = IpConfig> {
        self.addresses.iter().map(|address| IpConfig {
            interface: Some(0),
            address: address.network,
            gateway: None,
        })
    }

    /// The routes as entries of the result, which has no keys for `onlink` or a source address.
    pub fn result_routes(&self) -> impl Iterator<Item = cni::Route> {
        self.routes.iter().map(|route| cni::Route {
            gw: route.gw,
            mtu: route.mtu,
            advmss: route.advmss,
            priority: route.priority,
            table: route.table,
            scope: route.gw.is_none().then_some(LINK_SCOPE),
            ..cni::Route::to(route.dst)
        })
    }

    /// Adds the routes and rules inside the pod. The device must already be there under `name`,
    /// with its addresses.
    pub fn add_routing(&self, pod: &mut Handle, name: &str) -> Result<()> {
        let index = links::require(pod, name)?.index;
        let mut requests = self.route_requests(index);
        requests.extend(self.rules.iter().map(SourceRule::create));
        // A rule may already exist, because DEL leaves rules in the pod, like the reference plugin.
        pod.execute_ignoring(requests, netlink::Error::is_already_exists)
            .map_err(kernel)
    }

    /// Restores the addresses and routes of the host device `name`. Addresses with a limited
    /// lifetime are left to the DHCP client.
    fn restore(&self, name: &str) -> Result<()> {
        let mut host = Handle::new().map_err(kernel)?;
        let index = links::require(&mut host, name)?.index;
        let permanent = self.addresses.iter().filter(|address| address.permanent);
        let mut requests: Vec<_> = permanent
            .map(|address| address::add(index, address.network, address::Flags::default()))
            .collect();
        requests.extend(self.route_requests(index));
        // Everything still exists if the ADD failed before the move.
        host.execute_ignoring(requests, netlink::Error::is_already_exists)
            .map_err(kernel)
    }

    /// The requests that add the routes to the link with this index.
    fn route_requests(&self, index: u32) -> Vec<Request> {
        let is_own = |ip: &_| {
            let mut addresses = self.addresses.iter();
            addresses.any(|address| address.network.ip() == *ip)
        };
        let copy = |route: &Route| Route {
            dev: Some(index),
            // Nexthop objects and the addresses of other links stay on the host.
            nexthop_id: None,
            src: route.src.filter(is_own),
            ..route.clone()
        };
        let routes = self.routes.iter().map(copy);
        routes.map(|route| route.add_path()).collect()
    }
}
