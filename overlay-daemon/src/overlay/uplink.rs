//! Chooses the uplink and this node's underlay addresses. The first rule that applies selects the interface:
//!
//! 1. the key `underlay`
//! 2. the interface with an address under which the membership source knows this node; with gossip, one in the subnet of an elector
//! 3. the interface of a default route, which stays in use while it works, even if there is a better default route
//!
//! A known address on a loopback or dummy interface, as hosts in a routed fabric have, is used through the interface of rule 1 or 3.

use std::net::{IpAddr, SocketAddr};

use ipnetwork::IpNetwork;
use netlink::address::Address;
use netlink::{Handle, Link, Route, RouteFilter};
use node_api::config::{Config, MembershipKind};
use node_api::names::DEVICES;
use node_api::{KnownAddresses, Problem};

/// The kernel gives `lo` this index in every network namespace.
const LOOPBACK_INDEX: u32 = 1;

/// The uplink, and at most one address of each family, IPv4 first.
pub(super) fn select(
    handle: &mut Handle,
    config: &Config,
    known: &KnownAddresses,
) -> Result<(Link, Vec<IpAddr>), Problem> {
    let current = current_endpoints(handle)?;
    let candidates = local_candidates(handle, config, known)?;
    let (mut links, mut addresses) = (Vec::new(), Vec::new());
    for address in &candidates {
        match handle.link_by_index(address.index)? {
            Some(link) if link.index == LOOPBACK_INDEX || link.kind.as_deref() == Some("dummy") => {
                addresses.push(*address);
            }
            link => links.extend(link),
        }
    }
    let link = match &config.underlay {
        Some(name) => handle.link(name)?.ok_or_else(|| {
            Problem::new("\"underlay\"", format!("there is no interface {name}"))
                .with_remedy("set it to an interface that `ip link` shows")
        })?,
        None => {
            let devices = default_devices(&handle.routes(main_table())?);
            let default = default_link(handle, &devices, &current)?;
            let is_known = |default: &Link| links.iter().any(|link| link.index == default.index);
            let default = default.filter(|default| links.is_empty() || is_known(default));
            default
                .or_else(|| links.into_iter().next())
                .ok_or_else(|| {
                    Problem::new(
                        "underlay",
                        "there is no default route, which selects the uplink",
                    )
                    .with_remedy(
                        "set \"underlay\" to the interface that connects this node to the others",
                    )
                })?
        }
    };
    addresses.extend(handle.addresses(Some(link.index))?);
    let preferred: Vec<_> = candidates
        .iter()
        .map(|address| address.network.ip())
        .chain(known.preferred.iter().copied())
        .collect();
    let endpoints = endpoints(&addresses, &preferred, &current);
    if endpoints.is_empty() {
        return Err(
            Problem::new(format!("underlay {}", link.name), "it has no address")
                .with_remedy("add one, or set \"underlay\" to another interface"),
        );
    }
    Ok((link, endpoints))
}

/// The local addresses of the VXLAN devices.
pub(super) fn current_endpoints(handle: &mut Handle) -> netlink::Result<Vec<IpAddr>> {
    let mut current = Vec::new();
    for name in DEVICES {
        current.extend(handle.link(name)?.and_then(|device| device.vxlan?.local));
    }
    Ok(current)
}

pub(super) fn main_table() -> RouteFilter {
    RouteFilter {
        table: Some(netlink::route::MAIN_TABLE),
        ..RouteFilter::default()
    }
}

/// The addresses of this host that rule 2 selects.
fn local_candidates(
    handle: &mut Handle,
    config: &Config,
    known: &KnownAddresses,
) -> netlink::Result<Vec<Address>> {
    let electors = elector_addresses(config);
    if known.is_empty() && electors.is_empty() {
        return Ok(Vec::new());
    }
    let mut local = handle.addresses(None)?;
    local.retain(is_usable);
    let find = |ip: &IpAddr| local.iter().find(|address| address.network.ip() == *ip);
    for group in [&known.preferred, &known.other, &electors] {
        let found: Vec<_> = group.iter().filter_map(find).copied().collect();
        if !found.is_empty() {
            return Ok(found);
        }
    }
    local.retain(|address| electors.iter().any(|ip| address.network.contains(*ip)));
    Ok(local)
}

/// Names are left out, because resolving them can block.
fn elector_addresses(config: &Config) -> Vec<IpAddr> {
    if config.membership != MembershipKind::Gossip {
        return Vec::new();
    }
    let parse = |elector: &String| {
        let with_port = elector.parse::<SocketAddr>().map(|address| address.ip());
        with_port.or_else(|_| elector.parse()).ok()
    };
    config.electors.iter().filter_map(parse).collect()
}

/// The interfaces of all default routes, best first: IPv4 before IPv6, then by metric.
fn default_devices(routes: &[Route]) -> Vec<u32> {
    let mut defaults: Vec<&Route> = routes
        .iter()
        .filter(|route| route.dst.prefix() == 0)
        .collect();
    defaults.sort_by_key(|route| (route.dst.is_ipv6(), route.priority.unwrap_or_default()));
    defaults.iter().filter_map(|route| route.dev).collect()
}

/// The first of these links, unless a later one has a current address and works.
fn default_link(
    handle: &mut Handle,
    devices: &[u32],
    current: &[IpAddr],
) -> netlink::Result<Option<Link>> {
    let mut first = None;
    for index in devices {
        // The link can just have been deleted.
        let Some(link) = handle.link_by_index(*index)? else {
            continue;
        };
        let has_current = |address: &Address| current.contains(&address.network.ip());
        if link.carrier && handle.addresses(Some(*index))?.iter().any(has_current) {
            return Ok(Some(link));
        }
        first.get_or_insert(link);
    }
    Ok(first)
}

/// At most one address of each family, IPv4 first: a known one, the current one if it is still usable, or one that is likely to stay.
/// Floating addresses are usually secondary or have the prefix length of a single host.
fn endpoints(addresses: &[Address], known: &[IpAddr], current: &[IpAddr]) -> Vec<IpAddr> {
    let best = |is_of_family: fn(&IpNetwork) -> bool| {
        addresses
            .iter()
            .filter(|address| is_of_family(&address.network) && is_usable(address))
            .min_by_key(|address| {
                let is_host =
                    address.network.prefix() == if address.network.is_ipv6() { 128 } else { 32 };
                (
                    !known.contains(&address.network.ip()),
                    !current.contains(&address.network.ip()),
                    address.deprecated,
                    address.secondary,
                    is_host,
                )
            })
            .map(|address| address.network.ip())
    };
    best(IpNetwork::is_ipv4)
        .into_iter()
        .chain(best(IpNetwork::is_ipv6))
        .collect()
}

fn is_usable(address: &Address) -> bool {
    !address.tentative && !address.duplicate && is_reachable(address.network.ip())
}

fn is_reachable(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => !v4.is_loopback() && !v4.is_link_local(),
        IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local() && !v6.is_multicast(),
    }
}
