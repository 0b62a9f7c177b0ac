//! A second interface of a container in the subnet of its first one.
//!
//! The source check drops a packet that leaves by another interface than the one with its source address. So a rule selects a routing table
//! by that address, and each interface uses only its own addresses in ARP. In the main table, the routes have a high metric: they take
//! over when the first interface is removed.
//!
//! With one subnet for all networks, the main table gives each packet the address of the first interface. [`route_peers`] corrects that for
//! new connections, and `replies` for the replies of UDP servers.

mod peers;
mod replies;

use std::net::IpAddr;

use base::IpFamily;
use ipnetwork::IpNetwork;

pub use self::peers::{PeerRoute, PeerRoutes, route_peers};
use crate::error::Result;
use crate::handle::Handle;
use crate::netns::Netns;
use crate::route::Route;
use crate::rule::Rule;
use crate::{Link, address, link, sysctl};

/// Marks the rules.
const PROTOCOL: u8 = 177;
/// The sum with the index of the interface is its metric and the number of its table. IPv6's default metric is 1,024.
const BASE: u32 = 2000;
/// Before the rule for the main table, and after those of VPN clients.
const PRIORITY: u32 = 32_000;

/// The configuration of such an interface.
#[derive(Debug)]
pub struct AdditionalInterface {
    /// Each address with the prefix length of the subnet, and its gateway.
    pub addresses: Vec<(IpNetwork, IpAddr)>,
    /// What is reached through the gateway of the same family.
    pub destinations: Vec<IpNetwork>,
}

impl AdditionalInterface {
    /// Sets the link up, and adds what it lacks. `handle` is one in `netns`.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn configure(&self, netns: &Netns, handle: &mut Handle, link: &Link) -> Result<()> {
        netns.run(|| self.set_sysctls(&link.name))??;
        let number = BASE + link.index;
        let existing = handle.addresses(None)?;
        let exists = |ip| existing.iter().any(|address| address.network.ip() == ip);
        let rules = handle
            .rules()?
            .into_iter()
            .filter(|rule| rule.protocol == Some(PROTOCOL) && rule.priority == Some(PRIORITY));
        let (rules, stale): (Vec<_>, Vec<_>) = rules.partition(|rule| exists(rule.source.ip()));
        let mut batch = vec![link::set_up_by_name("lo"), link::set_up(link.index)];
        batch.extend(stale.iter().map(Rule::delete));
        for &(own, gateway) in &self.addresses {
            if !exists(own.ip()) {
                let flags = address::Flags {
                    nodad: true,
                    noprefixroute: true,
                    optimistic: false,
                };
                batch.push(address::add(link.index, own, flags));
            }
            let subnet = IpNetwork::new(own.network(), own.prefix()).unwrap_or(own);
            let routed = self
                .destinations
                .iter()
                .filter(|destination| IpFamily::of(destination.ip()) == IpFamily::of(gateway));
            for (destination, gw) in [(subnet, None)]
                .into_iter()
                .chain(routed.map(|destination| (*destination, Some(gateway))))
            {
                batch.extend([None, Some(number)].map(|table| {
                    Route {
                        gw,
                        dev: Some(link.index),
                        priority: Some(number),
                        table,
                        ..Route::to(destination)
                    }
                    .replace()
                }));
            }
            let rule = Rule {
                source: own.ip().into(),
                table: number,
                priority: Some(PRIORITY),
                protocol: Some(PROTOCOL),
            };
            if !rules.contains(&rule) {
                batch.push(rule.create());
            }
        }
        handle.execute(batch)?;
        let has_other_interface = existing
            .iter()
            .any(|address| address.index != link.index && !address.network.ip().is_loopback());
        if has_other_interface {
            replies::keep_asked_address(netns)?;
        }
        Ok(())
    }

    fn set_sysctls(&self, name: &str) -> Result<()> {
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
