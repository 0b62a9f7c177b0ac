//! Configures a container's additional interfaces when they are in the same subnet as its first.
//!
//! The node's anti-spoofing guard, the source check, drops a packet unless it leaves through the
//! interface that owns its source address. So we add a rule that selects a routing table by source
//! address, and make each interface use only its own addresses in ARP. The main table gets the same
//! routes with a high metric, so that they take over when the first interface is removed.
//!
//! Because all networks share one subnet, the main table would give every packet the first
//! interface's address. [`route_peers`] fixes that for new connections, and `replies` for replies
//! from UDP servers.

mod peers;
mod replies;

use std::net::IpAddr;

use base::{IpFamily, subnet_of};
use ipnetwork::IpNetwork;

pub use self::peers::{PeerRoute, PeerRoutes, add_peers, route_peers};
use crate::error::Result;
use crate::handle::Handle;
use crate::netns::Netns;
use crate::request::Request;
use crate::route::Route;
use crate::rule::SourceRule;
use crate::{Link, address, link, sysctl};

/// The protocol number that marks this module's routing rules.
const PROTOCOL: u8 = 177;
/// Added to an interface's index to get both its route metric and its routing table number. For
/// comparison, IPv6's default metric is 1,024.
const BASE: u32 = 2000;
/// The priority of our rules: before the main table's rule, and after VPN clients' rules.
const PRIORITY: u32 = 32_000;

/// The configuration of a container's second or later interface in one subnet.
#[derive(Debug)]
pub struct AdditionalInterface {
    /// Each address, with the subnet's prefix length, and its gateway.
    pub addresses: Vec<(IpNetwork, IpAddr)>,
    /// The networks to route through the gateway of the same family.
    pub destinations: Vec<IpNetwork>,
    /// Whether the main table gets the default route too, for when the first interface is removed.
    pub has_spare_default_route: bool,
}

impl AdditionalInterface {
    /// Brings the link up, and adds any missing addresses, routes and rules. `handle` must be
    /// open in `netns`.
    pub fn configure(&self, netns: &Netns, handle: &mut Handle, link: &Link) -> Result<()> {
        netns.run(|| self.set_sysctls(&link.name))??;
        let addresses = handle.addresses(None)?;
        let has_address = |ip| addresses.iter().any(|address| address.network.ip() == ip);
        let own_rules = handle
            .rules()?
            .into_iter()
            .filter(|rule| rule.protocol == Some(PROTOCOL) && rule.priority == Some(PRIORITY));
        // A rule outlives the interface that had its source address.
        let (valid_rules, stale_rules): (Vec<_>, Vec<_>) =
            own_rules.partition(|rule| has_address(rule.source.ip()));

        let mut batch = vec![link::set_up_by_name("lo"), link::set_up(link.index)];
        batch.extend(stale_rules.iter().map(SourceRule::delete));
        for &(own, gateway) in &self.addresses {
            if !has_address(own.ip()) {
                // The kernel's subnet route would compete with the first interface's route,
                // so `push_routes` adds one with a high metric instead.
                let flags = address::Flags {
                    nodad: true,
                    noprefixroute: true,
                    optimistic: false,
                };
                batch.push(address::add(link.index, own, flags));
            }
            self.push_routes(&mut batch, link.index, own, gateway);
            let rule = SourceRule {
                source: own.ip().into(),
                table: BASE + link.index,
                priority: Some(PRIORITY),
                protocol: Some(PROTOCOL),
            };
            if !valid_rules.contains(&rule) {
                batch.push(rule.create());
            }
        }
        handle.execute(batch)?;

        // With only one interface, a reply can't get the wrong interface's address.
        let has_other_interface = addresses
            .iter()
            .any(|address| address.index != link.index && !address.network.ip().is_loopback());
        if has_other_interface {
            replies::keep_asked_address(netns)?;
        }
        Ok(())
    }

    /// Appends the route requests for the address `own` on link `index`: a route to its subnet, and
    /// routes through `gateway` to the destinations of the same family. Each route goes into both
    /// the main table and the link's own table.
    fn push_routes(&self, batch: &mut Vec<Request>, index: u32, own: IpNetwork, gateway: IpAddr) {
        let metric = BASE + index;
        let own_table = BASE + index;
        let mut push_route = |destination: IpNetwork, gw: Option<IpAddr>| {
            // `None` is the main table.
            for table in [None, Some(own_table)] {
                if table.is_none() && destination.prefix() == 0 && !self.has_spare_default_route {
                    continue;
                }
                let route = Route {
                    gw,
                    dev: Some(index),
                    priority: Some(metric),
                    table,
                    ..Route::to(destination)
                };
                batch.push(route.replace());
            }
        };
        push_route(subnet_of(own), None);
        for destination in &self.destinations {
            if IpFamily::of(destination.ip()) == IpFamily::of(gateway) {
                push_route(*destination, Some(gateway));
            }
        }
    }

    /// Makes each interface use only its own addresses in ARP, and enables IPv6 on the link `name`
    /// if it needs it. The calling thread must be in the container's namespace.
    fn set_sysctls(&self, name: &str) -> Result<()> {
        // Make each interface answer ARP requests only for its own addresses (`arp_ignore`), and
        // use only those addresses in the requests it sends (`arp_announce`).
        sysctl::ensure("net/ipv4/conf/all/arp_ignore", "1")?;
        sysctl::ensure("net/ipv4/conf/all/arp_announce", "2")?;
        if self.addresses.iter().any(|(own, _)| own.is_ipv6()) {
            sysctl::ensure("net/ipv6/conf/lo/disable_ipv6", "0")?;
            for (key, value) in [
                ("disable_ipv6", "0"),
                ("accept_ra", "0"),
                ("keep_addr_on_down", "1"),
            ] {
                sysctl::ensure(&format!("net/ipv6/conf/{name}/{key}"), value)?;
            }
        }
        Ok(())
    }
}
