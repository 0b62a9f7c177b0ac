//! Chooses the uplink and this node's underlay addresses. The first rule that applies selects the
//! interface:
//!
//! 1. the `underlay` setting, which is an interface name, or an address or range that selects one
//!    local address
//! 2. the interface that has one of this node's addresses according to the membership source; with
//!    gossip, an interface in an elector's subnet
//! 3. the interface of a default route; we keep that interface as long as it works, even if a
//!    better default route appears
//!
//! In a routed fabric, the address under which a host is known is often on a loopback or dummy
//! interface. We then use that address, but choose the uplink by rule 1 or 3.

use std::net::{IpAddr, SocketAddr};

use base::IpFamily;
use gossip::transit::is_private;
use ipnetwork::IpNetwork;
use netlink::address::Address;
use netlink::{Handle, Link, Route, RouteFilter};
use node_api::config::{Config, MembershipKind};
use node_api::host::identity::StoredIdentity;
use node_api::names::{DEVICES, is_overlay_device};
use node_api::{KnownAddresses, Problem};

use crate::system::vpn::is_vpn;

/// The kernel gives `lo` this index in every network namespace.
const LOOPBACK_INDEX: u32 = 1;

/// Chooses the uplink, and at most one underlay address of each family, IPv4 first.
pub(super) fn select(
    handle: &mut Handle,
    config: &Config,
    known: &KnownAddresses,
) -> Result<(Link, Vec<IpAddr>), Problem> {
    let current = current_endpoints(handle)?;
    let candidates = local_candidates(handle, config, known)?;
    let preferred: Vec<_> = candidates
        .iter()
        .map(|address| address.network.ip())
        .chain(known.preferred.iter().copied())
        .collect();
    let chosen = config
        .underlay_network()
        .map(|network| configured_address(handle, config, network, &preferred, &current))
        .transpose()?;
    let candidates = chosen.map_or(candidates, |address| vec![address]);
    // Collect the candidate interfaces for rule 2, and the addresses to choose endpoints from.
    let mut known_links = Vec::new();
    let mut addresses = Vec::new();
    for address in &candidates {
        let Some(link) = handle.link_by_index(address.index)? else {
            continue;
        };
        if link.index == LOOPBACK_INDEX || link.kind.as_deref() == Some("dummy") {
            addresses.push(*address);
        } else {
            known_links.push(link);
        }
    }
    let link = match config.underlay_interface() {
        Some(name) => configured_link(handle, name)?,
        None => automatic_link(handle, known_links, &current)?,
    };
    addresses.extend(handle.addresses(Some(link.index))?);
    if let Some(chosen) = chosen {
        // The operator chose this address, so ignore the interface's other addresses. An address of
        // the other family may be the public one that the operator wants to avoid. The exception is
        // native routing or BGP, where routers need an IPv6 next hop: there we keep the IPv6
        // addresses, and the chosen IPv4 address still takes precedence.
        let needs_ipv6 = config.is_routed() && chosen.network.is_ipv4();
        addresses.retain(|address| needs_ipv6 && address.network.is_ipv6());
        addresses.push(chosen);
    }
    let stored = StoredIdentity::load(&config.state_dir);
    let hints = Hints {
        known: preferred,
        current,
        stored: stored.map(|stored| stored.endpoints).unwrap_or_default(),
        defaults: default_routes(handle, link.index)?,
    };
    let endpoints = endpoints(&addresses, &hints);
    if endpoints.is_empty() {
        let first_step = if is_vpn(&link) {
            "connect the VPN"
        } else {
            "add one"
        };
        return Err(
            Problem::new(format!("underlay {}", link.name), "it has no address").with_remedy(
                format!("{first_step}, or set \"underlay\" to another interface"),
            ),
        );
    }
    Ok((link, endpoints))
}

/// Returns the public address that a new node would choose on this link, if any.
pub fn public_choice(handle: &mut Handle, link: u32) -> netlink::Result<Option<IpAddr>> {
    let hints = Hints {
        defaults: default_routes(handle, link)?,
        ..Hints::default()
    };
    let choice = endpoints(&handle.addresses(Some(link))?, &hints);
    Ok(choice.first().copied().filter(|ip| !is_private(*ip)))
}

/// Rule 1: the interface that the setting `underlay` names.
fn configured_link(handle: &mut Handle, name: &str) -> Result<Link, Problem> {
    handle.link(name)?.ok_or_else(|| {
        Problem::new("\"underlay\"", format!("there is no interface {name}")).with_remedy(
            "set it to an interface that `ip link` shows, an address or a range, or start the VPN that creates this one",
        )
    })
}

/// Implements rule 1 for an address or range: finds the local address in `network`, the value of
/// the `underlay` setting. A wide range may also contain the addresses of container bridges, so
/// other interfaces are preferred.
fn configured_address(
    handle: &mut Handle,
    config: &Config,
    network: IpNetwork,
    known: &[IpAddr],
    current: &[IpAddr],
) -> Result<Address, Problem> {
    let defaults = default_devices(&handle.routes(RouteFilter::MAIN)?);
    let mut ranked = Vec::new();
    for address in handle.addresses(None)? {
        let ip = address.network.ip();
        if !network.contains(ip) || !is_usable(&address) {
            continue;
        }
        // The link may have just been deleted.
        let Some(link) = handle.link_by_index(address.index)? else {
            continue;
        };
        if link.name == config.bridge || is_overlay_device(&link.name) {
            continue;
        }
        let is_guest_network = matches!(link.kind.as_deref(), Some("bridge" | "veth"))
            && !defaults.contains(&link.index);
        let rank = (
            ip != network.ip(),
            !known.contains(&ip),
            !current.contains(&ip),
            is_guest_network,
            !link.carrier,
            drawbacks(&address),
        );
        ranked.push((rank, address));
    }
    let best = ranked.into_iter().min_by_key(|(rank, _)| *rank);
    best.map(|(_, address)| address).ok_or_else(|| {
        let cause = if is_single_host(network) {
            format!("no interface has the address {}", network.ip())
        } else {
            format!("no interface has an address in {network}")
        };
        Problem::new("\"underlay\"", cause).with_remedy(
            "set it to match an address that `ip address` shows, or start the network or VPN that has this one",
        )
    })
}

/// Rules 2 and 3: picks one of `known_links`, preferring the default route's interface. If
/// `known_links` is empty, picks the default route's interface.
fn automatic_link(
    handle: &mut Handle,
    known_links: Vec<Link>,
    current: &[IpAddr],
) -> Result<Link, Problem> {
    let devices = default_devices(&handle.routes(RouteFilter::MAIN)?);
    if let Some(default) = default_link(handle, &devices, current)? {
        let is_known = known_links.iter().any(|link| link.index == default.index);
        if is_known || known_links.is_empty() {
            return Ok(default);
        }
    }
    known_links.into_iter().next().ok_or_else(|| {
        Problem::new(
            "underlay",
            "there is no default route, which selects the uplink",
        )
        .with_remedy("set \"underlay\" to the interface that connects this node to the others")
    })
}

/// Returns the VXLAN devices' local addresses: the underlay addresses in use, which a previous
/// daemon may have chosen.
pub(super) fn current_endpoints(handle: &mut Handle) -> netlink::Result<Vec<IpAddr>> {
    let mut current = Vec::new();
    for name in DEVICES {
        current.extend(handle.link(name)?.and_then(|device| device.vxlan?.local));
    }
    Ok(current)
}

/// Returns the local addresses that match rule 2. Tries these groups in order and stops at the
/// first match: the preferred known addresses, the other known addresses, the electors' addresses,
/// and any address in an elector's subnet.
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

/// Returns the gossip electors that are configured as IP addresses. Hostnames are skipped, because
/// resolving them can block.
fn elector_addresses(config: &Config) -> Vec<IpAddr> {
    if config.membership != MembershipKind::Gossip {
        return Vec::new();
    }
    let parse = |elector: &String| {
        let with_port = elector.parse::<SocketAddr>().map(|address| address.ip());
        // Anything else is a hostname.
        with_port.or_else(|_| elector.parse()).ok()
    };
    config.electors.iter().filter_map(parse).collect()
}

pub(super) fn has_ipv6_default_route(handle: &mut Handle) -> netlink::Result<bool> {
    let routes = handle.routes(RouteFilter::MAIN)?;
    Ok(routes
        .iter()
        .any(|route| route.dst.is_ipv6() && route.dst.prefix() == 0))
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

/// Returns the first link in `devices` that has a carrier and one of the `current` addresses, or
/// else the first link that exists.
fn default_link(
    handle: &mut Handle,
    devices: &[u32],
    current: &[IpAddr],
) -> netlink::Result<Option<Link>> {
    let mut first = None;
    for index in devices {
        // The link may have just been deleted.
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

fn default_routes(handle: &mut Handle, link: u32) -> netlink::Result<Vec<Route>> {
    let mut routes = handle.routes(RouteFilter::link(link))?;
    routes.retain(|route| route.dst.prefix() == 0);
    Ok(routes)
}

/// What speaks for one of the uplink's addresses.
#[derive(Debug, Default)]
struct Hints {
    /// The addresses that the membership source knows.
    known: Vec<IpAddr>,
    /// The addresses of the VXLAN devices.
    current: Vec<IpAddr>,
    /// The addresses that the node used last, also before a reboot.
    stored: Vec<IpAddr>,
    /// The default routes through the uplink.
    defaults: Vec<Route>,
}

/// Picks at most one address per family, IPv4 first. Prefers an address that the membership source
/// knows, then the address in use if it is still usable, then an address that is likely to be
/// permanent.
///
/// The first result decides whether the node encrypts, so it must not depend on the order of
/// `addresses`. It is the source address of the default route or, in doubt, a public one.
fn endpoints(addresses: &[Address], hints: &Hints) -> Vec<IpAddr> {
    let usable = || addresses.iter().filter(|address| is_usable(address));
    let first_family = usable()
        .map(|address| address.network.ip())
        .min()
        .map(IpFamily::of);
    let rank = |address: &&Address| {
        let ip = address.network.ip();
        let is_first = first_family == Some(IpFamily::of(ip));
        let is_source = |route: &Route| is_source_of(route, address, addresses);
        let [is_deprecated, is_secondary, is_single] = drawbacks(address);
        [
            !hints.known.contains(&ip),
            !hints.current.contains(&ip),
            is_deprecated,
            is_secondary,
            !hints.stored.contains(&ip),
            is_first && !hints.defaults.iter().any(is_source),
            is_single,
            is_first && is_private(ip),
        ]
    };
    let best = |family: IpFamily| {
        let of_family = usable().filter(|address| IpFamily::of(address.network.ip()) == family);
        of_family
            .min_by_key(rank)
            .map(|address| address.network.ip())
    };
    IpFamily::ALL.into_iter().filter_map(best).collect()
}

/// Whether `address` is the one of the link's `addresses` that `route` is meant for. The kernel's
/// own choice is no guide, because it falls back to the order of the addresses.
fn is_source_of(route: &Route, address: &Address, addresses: &[Address]) -> bool {
    match (route.src, route.gw) {
        (Some(source), _) => source == address.network.ip(),
        (None, Some(IpAddr::V4(gateway))) => {
            let has_gateway = |address: &Address| address.network.contains(gateway.into());
            // Providers assign a /32 together with a gateway outside it.
            let is_routed = address.network.is_ipv4() && is_single_host(address.network);
            has_gateway(address) || is_routed && !addresses.iter().any(has_gateway)
        }
        // An IPv6 gateway is link-local.
        (None, _) => false,
    }
}

/// Returns a sort key that puts the addresses that are most likely to be permanent first. Each
/// element is a sign of a temporary address, starting with the strongest sign. A floating IP is
/// usually a secondary address, or a /32 or /128.
fn drawbacks(address: &Address) -> [bool; 3] {
    [
        address.deprecated,
        address.secondary,
        is_single_host(address.network),
    ]
}

pub(super) fn is_single_host(network: IpNetwork) -> bool {
    network.prefix() == IpFamily::of(network.ip()).bits()
}

fn is_usable(address: &Address) -> bool {
    !address.tentative && !address.duplicate && is_reachable(address.network.ip())
}

/// Whether hosts beyond the link can send to an address.
fn is_reachable(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => !v4.is_loopback() && !v4.is_link_local(),
        IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local() && !v6.is_multicast(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choice(networks: [&str; 2], hints: &Hints) -> String {
        let addresses = networks.map(|network| Address {
            index: 2,
            network: network.parse().unwrap(),
            tentative: false,
            duplicate: false,
            secondary: false,
            deprecated: false,
            permanent: false,
        });
        endpoints(&addresses, hints)[0].to_string()
    }

    #[test]
    fn order_of_the_addresses_does_not_matter() {
        for (private, public, gateway, stored, expected) in [
            (
                "192.168.128.5/17",
                "192.0.2.5/24",
                "192.0.2.1",
                "",
                "192.0.2.5",
            ),
            (
                "192.168.128.5/17",
                "192.0.2.5/32",
                "172.31.1.1",
                "",
                "192.0.2.5",
            ),
            ("192.168.128.5/17", "192.0.2.5/24", "", "", "192.0.2.5"),
            ("fd00::5/64", "2001:db8::5/64", "fe80::1", "", "2001:db8::5"),
            // A host behind a router, with or without a floating address.
            ("10.0.0.5/24", "192.0.2.5/24", "10.0.0.1", "", "10.0.0.5"),
            ("10.0.0.5/24", "192.0.2.5/32", "", "", "10.0.0.5"),
            // A node keeps its address after a reboot.
            (
                "10.0.0.5/24",
                "192.0.2.5/24",
                "192.0.2.1",
                "10.0.0.5",
                "10.0.0.5",
            ),
        ] {
            let default = gateway.parse().ok().map(|gateway| Route {
                gw: Some(gateway),
                ..Route::to("0.0.0.0/0".parse().unwrap())
            });
            let hints = Hints {
                stored: stored.parse().into_iter().collect(),
                defaults: default.into_iter().collect(),
                ..Hints::default()
            };
            assert_eq!(choice([private, public], &hints), expected);
            assert_eq!(choice([public, private], &hints), expected);
        }
    }
}
