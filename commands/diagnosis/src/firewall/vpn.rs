//! Decides whether other nodes reach this host only through a VPN, so that its ports can stay
//! closed on the other interfaces.

use std::net::{IpAddr, SocketAddr};

use base::{IpFamily, Protocol};
use foreign_rules::{FilterHook, FirstPacket, LegacyTable};
use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::{Handle, Link, nft};
use node_api::config::{Config, MembershipKind};
use node_api::names::is_overlay_device;
use node_api::status::Status;
use overlay_daemon::inspect::{self, Uplink, Vpn};

use crate::packet_filter::{interface_to, refusing_chains};

/// The VPN interface to which the ports for other nodes are restricted; `None` if they must be open
/// on all interfaces. `status` supplies the addresses of the peers.
pub fn vpn_interface(
    route: &mut Handle,
    config: &Config,
    status: Option<&Status>,
) -> Option<String> {
    let interface = config.underlay.clone()?;
    let expects_other_paths = config.public_address.is_some()
        || config.bgp.is_some()
        || config.membership == MembershipKind::Kubernetes;
    if expects_other_paths {
        return None;
    }
    // A stopped VPN has no interface or no address, and its outage must not open the host.
    let Ok(uplink) = inspect::uplink(route, config) else {
        return Some(interface);
    };
    let is_only_path = uplink.is_vpn && nodes_outside(route, &uplink, config, status).is_empty();
    is_only_path.then_some(interface)
}

/// The ranges of the VPN on `interface` that this host's firewall lets a LAN reach. Nodes in that
/// LAN send to this host's VPN address, but their packets arrive on another interface.
pub fn gateway_ranges(
    route: &mut Handle,
    config: &Config,
    interface: &str,
) -> netlink::Result<Vec<IpNetwork>> {
    let is_meant = |vpn: &Vpn| vpn.name == interface;
    let Some(vpn) = Vpn::all(route)?.into_iter().find(is_meant) else {
        return Ok(Vec::new());
    };
    let mut nft = nft::Handle::new()?;
    // Tailscale forwards into its interface on every host, so its filter doesn't reveal a gateway.
    if vpn.is_tailscale() && is_ordinary_tailscale_host(&mut nft)? {
        return Ok(Vec::new());
    }
    let links = route.links()?;
    let mut ranges = Vec::new();
    for address in route.addresses(None)? {
        let source = address.network.ip();
        let is_link_local = matches!(source, IpAddr::V6(ip) if ip.is_unicast_link_local());
        let Some(link) = links.iter().find(|link| link.index == address.index) else {
            continue;
        };
        if is_link_local || link.name == interface || !leads_to_hosts(link, &links) {
            continue;
        }
        for range in vpn.ranges() {
            let packet = FirstPacket {
                source,
                destination: range.ip(),
                input: Some(link.name.clone()),
                output: Some(interface.to_owned()),
                protocol: Protocol::Udp.number(),
                port: Some(config.gossip_port),
            };
            if range.is_ipv4() == source.is_ipv4()
                && refusing_chains(&mut nft, FilterHook::Forward, &packet)?.is_empty()
            {
                ranges.push(range);
            }
        }
    }
    Ok(ranges.into_iter().unique().collect())
}

/// Whether Tailscale's rules show that this is not a site-to-site gateway. A gateway runs either with
/// `--snat-subnet-routes=false`, which empties the NAT chain, or with `--netfilter-mode=off`.
fn is_ordinary_tailscale_host(nft: &mut nft::Handle) -> netlink::Result<bool> {
    let has_rules = chain_length(nft, "filter", "ts-forward")?.is_some();
    Ok(has_rules && chain_length(nft, "nat", "ts-postrouting")? != Some(0))
}

/// The number of rules in an IPv4 chain of nftables or iptables-legacy; `None` if neither has it.
fn chain_length(
    nft: &mut nft::Handle,
    name: &'static str,
    chain: &str,
) -> netlink::Result<Option<usize>> {
    let family = nft::Family::Ipv4;
    let table = nft::Table { family, name };
    if nft.chain(table, chain)?.is_some() {
        return Ok(Some(nft.rule_handles(table, chain)?.len()));
    }
    let legacy = LegacyTable::read(IpFamily::Ipv4, name)?;
    Ok(legacy.and_then(|table| table.chain_length(chain)))
}

/// Whether the link leads to other hosts. This excludes the overlay, and container or VM bridges,
/// whose traffic runtimes forward anywhere.
fn leads_to_hosts(link: &Link, links: &[Link]) -> bool {
    if link.kind.as_deref() != Some("bridge") {
        return link.name != "lo" && !is_overlay_device(&link.name);
    }
    let mut ports = links.iter().filter(|port| port.master == Some(link.index));
    ports.any(|port| !matches!(port.kind.as_deref(), Some("veth" | "tun" | "dummy")))
}

/// Finds nodes outside the uplink's VPN, such as nodes in a VPN gateway's LAN. Returns one sample
/// address for each interface that leads to such nodes, or nothing if the uplink is not a VPN.
pub(super) fn nodes_outside(
    route: &mut Handle,
    uplink: &Uplink,
    config: &Config,
    status: Option<&Status>,
) -> Vec<(IpAddr, String)> {
    if !uplink.is_vpn {
        return Vec::new();
    }
    // A joining host has no peers yet, but it knows the electors.
    let electors = config.electors.iter().filter_map(|elector| ip_of(elector));
    let peers = status.iter().flat_map(|status| status.peers.values());
    electors
        .chain(peers.filter_map(|peer| peer.endpoint))
        .filter(|ip| !uplink.is_in_vpn(*ip))
        .filter_map(|ip| Some((ip, interface_to(route, ip)?)))
        .filter(|(_, interface)| *interface != uplink.name && interface != "lo")
        .unique_by(|(_, interface)| interface.clone())
        .collect()
}

/// The address in `IP` or `IP:PORT`; `None` for a hostname.
fn ip_of(node: &str) -> Option<IpAddr> {
    let with_port = node.parse::<SocketAddr>().map(|address| address.ip());
    with_port.or_else(|_| node.parse()).ok()
}
