//! Makes the host forward cluster traffic, without turning it into a router for anything else.
//!
//! Other programs attach meaning to the global forwarding switches: Docker sets the FORWARD policy
//! to DROP only if it finds them off, and administrators turn them on to make the host a router. So
//! we need to be able to tell when someone else has enabled forwarding:
//!
//! - IPv4: the daemon sets `forwarding` on each interface that has an address, and leaves
//!   `ip_forward` alone. If `ip_forward` is 1, someone else set it.
//! - IPv6: `all/forwarding` is the only switch. The daemon sets it, then resets
//!   `default/forwarding` to 0. Every write to `all` also sets `default`, so if `default` is 1,
//!   someone else enabled forwarding.
//!
//! Until someone else does, the `inet heddle_forwarding` table drops new connections that arrive on
//! those interfaces, unless they are for the cluster or a published port. Kubernetes requires the
//! global switches, so there we set them and create no table.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use netlink::nft::{Expr, Family, Hook, IpFamily, Op, Table, Transaction};
use netlink::sysctl::Tree;
use netlink::{Handle, Link};
use node_api::Problem;
use node_api::config::{Config, MembershipKind};
use node_api::names::{DEVICES, TUNNELS, is_overlay_device};
use node_host::forwarding::{global_key, interface_key};

use super::underlay::Underlay;
use crate::core::sysctls::{self, ensure};
use crate::nft::{ManagedTable, SetWriter};

pub(super) const TABLE: Table = Table::new(Family::Inet, "heddle_forwarding");
const CHAIN: &str = "forward";
pub(super) const IPV6_DEFAULT: &str = "net/ipv6/conf/default/forwarding";

/// Maintains the forwarding sysctls and the table.
#[derive(Debug)]
pub(super) struct HostForwarding<T> {
    writer: SetWriter<T, Restriction, 0>,
}

/// The content of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Restriction {
    /// The interfaces, per family, that forward packets only because of Heddle.
    interfaces: Vec<(IpFamily, String)>,
    /// The names in `interfaces` that are bridges.
    foreign_bridges: BTreeSet<String>,
    ranges: Vec<IpNetwork>,
    bridge: String,
}

/// Access to the host's links and forwarding sysctls for the duration of one write.
struct HostAccess<'a> {
    config: &'a Config,
    uplink: &'a str,
    route: &'a mut Handle,
}

impl<T: ManagedTable> HostForwarding<T> {
    pub fn new(table: T) -> Self {
        Self {
            writer: SetWriter::new(table, []),
        }
    }

    /// Writes the table and enables forwarding. Returns the number of transactions. `ranges` are
    /// the destinations within the cluster.
    pub fn write(
        &mut self,
        route: &mut Handle,
        config: &Config,
        uplink: &str,
        ranges: &[IpNetwork],
    ) -> Result<usize, Problem> {
        let mut host = HostAccess {
            config,
            uplink,
            route,
        };
        let needs_ipv6 = ranges.iter().any(IpNetwork::is_ipv6);
        let ipv4 = host.restricted_ipv4()?;
        let ipv6 = host.restricted_ipv6(needs_ipv6)?;
        let mut interfaces = Vec::new();
        interfaces.extend(ipv4.iter().map(|link| (IpFamily::Ipv4, link.name.clone())));
        interfaces.extend(ipv6.iter().map(|link| (IpFamily::Ipv6, link.name.clone())));
        let bridges = ipv4
            .iter()
            .chain(&ipv6)
            .filter(|link| link.kind.as_deref() == Some("bridge"));
        // Write the table before the sysctls, so that no unrelated packet slips through in between.
        let count = self.restrict(&Restriction {
            interfaces,
            foreign_bridges: bridges.map(|link| link.name.clone()).collect(),
            ranges: ranges.to_vec(),
            bridge: config.bridge.clone(),
        })?;
        host.enable_ipv4(&ipv4)?;
        if needs_ipv6 || is_global(config) {
            host.enable_ipv6(&ipv6)?;
        }
        Ok(count)
    }

    /// Writes the table, or deletes it if no interface is restricted. Returns the number of
    /// transactions.
    fn restrict(&mut self, wanted: &Restriction) -> netlink::Result<usize> {
        if wanted.interfaces.is_empty() {
            return self.writer.delete().map(usize::from);
        }
        let define = |transaction: &mut Transaction| wanted.fill(transaction);
        self.writer.write(wanted, [], define).map(usize::from)
    }
}

/// Whether the node has to forward all packets.
pub(super) fn is_global(config: &Config) -> bool {
    config.membership == MembershipKind::Kubernetes
}

/// Whether a container runtime relies on the IPv6 forwarding that Heddle enabled.
pub(super) fn has_later_runtime(config: &Config) -> netlink::Result<bool> {
    let route = &mut Handle::new()?;
    // Cleanup must also work on a host that has no uplink.
    let uplink = &Underlay::find(route, config).map_or_else(|_| "lo".into(), |uplink| uplink.name);
    let mut host = HostAccess {
        config,
        uplink,
        route,
    };
    let links = host.interfaces(IpFamily::Ipv6)?;
    Ok(links.iter().any(|link| host.is_of_later_runtime(link)))
}

impl HostAccess<'_> {
    /// Returns the interfaces that forward IPv4 only because of Heddle, or are about to.
    fn restricted_ipv4(&mut self) -> netlink::Result<Vec<Link>> {
        if is_global(self.config) || self.sysctl_is(global_key(IpFamily::Ipv4), "1") {
            return Ok(Vec::new());
        }
        // The sysctls that this or a previous daemon changed since boot.
        let changed = sysctls::changed(self.config);
        let mut links = self.interfaces(IpFamily::Ipv4)?;
        // The administrator may have enabled forwarding on individual interfaces.
        links.retain(|link| {
            let key = interface_key(IpFamily::Ipv4, &link.name);
            self.sysctl_is(&key, "0") || changed.contains_key(&key)
        });
        Ok(links)
    }

    /// Returns the interfaces that forward IPv6 only because of Heddle, or are about to.
    /// `is_needed` is true if the cluster has IPv6 ranges.
    fn restricted_ipv6(&mut self, is_needed: bool) -> netlink::Result<Vec<Link>> {
        let all = global_key(IpFamily::Ipv6);
        let is_off = self.sysctl_is(all, "0");
        // Forwarding is ours if we are about to enable it, or if we enabled it and no other program
        // has written the switch since.
        let is_ours = if is_off {
            is_needed
        } else {
            self.sysctl_is(IPV6_DEFAULT, "0") && sysctls::changed(self.config).contains_key(all)
        };
        if is_global(self.config) || !is_ours {
            return Ok(Vec::new());
        }
        let mut links = self.interfaces(IpFamily::Ipv6)?;
        links.retain(|link| is_off || !self.is_of_later_runtime(link));
        Ok(links)
    }

    /// Whether `link` belongs to a runtime that created its network after Heddle started. Such a
    /// runtime found IPv6 forwarding enabled and wrote nothing, so its links inherited the 0 in
    /// `default/forwarding`.
    fn is_of_later_runtime(&self, link: &Link) -> bool {
        matches!(link.kind.as_deref(), Some("bridge" | "veth"))
            && link.name != self.uplink
            && self.sysctl_is(&interface_key(IpFamily::Ipv6, &link.name), "0")
    }

    /// Enables IPv4 forwarding on the `restricted` interfaces, the uplink and the bridge; on
    /// Kubernetes also globally.
    fn enable_ipv4(&self, restricted: &[Link]) -> Result<(), Problem> {
        if is_global(self.config) {
            ensure(self.config, global_key(IpFamily::Ipv4), "1")?;
        }
        // Network managers can disable forwarding on individual interfaces, even while `ip_forward`
        // is 1.
        let names = restricted
            .iter()
            .map(|link| link.name.as_str())
            .chain([self.uplink, &self.config.bridge]);
        for name in names {
            ensure(self.config, &interface_key(IpFamily::Ipv4, name), "1")?;
        }
        Ok(())
    }

    /// Enables IPv6 forwarding, making sure that the `restricted` interfaces and the uplink keep
    /// accepting router advertisements.
    fn enable_ipv6(&self, restricted: &[Link]) -> Result<(), Problem> {
        // With forwarding enabled, `accept_ra` = 1 ignores router advertisements, so that the
        // default route would expire (Documentation/networking/ip-sysctl.rst).
        for name in restricted
            .iter()
            .map(|link| link.name.as_str())
            .chain([self.uplink])
        {
            let accept_ra = format!("net/ipv6/conf/{name}/accept_ra");
            if self.sysctl_is(&accept_ra, "1") {
                ensure(self.config, &accept_ra, "2")?;
            }
        }
        let all = global_key(IpFamily::Ipv6);
        let was_off = self.sysctl_is(all, "0");
        ensure(self.config, all, "1")?;
        if was_off && !is_global(self.config) {
            // This value marks the global switch as Heddle's: see the top of this file.
            Tree::new(&self.config.sysctl_dir).set(IPV6_DEFAULT, "0")?;
        }
        // These interfaces must act as routers in neighbour discovery.
        let own = DEVICES
            .into_iter()
            .chain(TUNNELS)
            .chain([self.config.bridge.as_str()]);
        for name in own {
            ensure(self.config, &interface_key(IpFamily::Ipv6, name), "1")?;
        }
        Ok(())
    }

    /// Whether a sysctl has this value. Returns false if the sysctl is unreadable or missing, for
    /// example because its interface was deleted.
    fn sysctl_is(&self, key: &str, value: &str) -> bool {
        sysctls::has_value(self.config, key, value)
    }

    /// Returns the uplink, the links to BGP routers, and other programs' interfaces that have a
    /// routable address in `family`.
    fn interfaces(&mut self, family: IpFamily) -> netlink::Result<Vec<Link>> {
        let is_routable = |address: IpAddr| match address {
            IpAddr::V4(address) => family == IpFamily::Ipv4 && !address.is_loopback(),
            IpAddr::V6(address) => family == IpFamily::Ipv6 && !address.is_unicast_link_local(),
        };
        let addresses = self.route.addresses(None)?.into_iter();
        let mut indices: BTreeSet<u32> = addresses
            .filter(|address| is_routable(address.network.ip()))
            .map(|address| address.index)
            .collect();
        let routers = self.config.bgp.iter().flat_map(|bgp| &bgp.peers);
        let unnumbered = routers.filter_map(|router| router.address.interface.as_deref());
        for name in unnumbered.chain([self.uplink]) {
            indices.extend(self.route.link(name)?.map(|link| link.index));
        }
        let mut links = Vec::new();
        for index in indices {
            links.extend(self.route.link_by_index(index)?);
        }
        links.retain(|link| {
            link.name != "lo" && link.name != self.config.bridge && !is_overlay_device(&link.name)
        });
        Ok(links)
    }
}

impl Restriction {
    /// Adds the chain that accepts cluster traffic and drops everything else from the restricted
    /// interfaces.
    fn fill(&self, transaction: &mut Transaction) {
        transaction.add_base_chain(CHAIN, Hook::FORWARD);
        let mut accepted = vec![
            Expr::ct_state_established_related(),
            Expr::output_interface(&self.bridge, Op::Equal),
            Expr::ct_status_dnat(),
        ];
        accepted.extend(
            self.ranges
                .iter()
                .map(|range| Expr::destination(*range, Op::Equal)),
        );
        // With br_netfilter, frames between a bridge's ports hit this hook even though they aren't
        // routed.
        for name in &self.foreign_bridges {
            accepted.push(
                Expr::input_interface(name, Op::Equal)
                    .then(Expr::output_interface(name, Op::Equal)),
            );
        }
        for packets in accepted {
            transaction.add_rule(CHAIN, packets.then(Expr::accept()), None);
        }
        for (family, name) in &self.interfaces {
            let packets = Expr::of_family(*family).then(Expr::input_interface(name, Op::Equal));
            let comment = format!("until {} is set to 1", global_key(*family));
            transaction.add_rule(
                CHAIN,
                packets.counted().then(Expr::drop_packet()),
                Some(&comment),
            );
        }
    }
}
