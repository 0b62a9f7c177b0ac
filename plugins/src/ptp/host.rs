//! The host end of the veth pair, which holds the gateway addresses and a route to each of the
//! pod's addresses.

use std::net::IpAddr;

use base::IpFamily;
use cni::{AddResult, Code, Error, Result};
use ipnetwork::IpNetwork;
use netlink::{Handle, Link, Route, RouteFilter, address, link, sysctl};

use crate::shared::error::kernel;
use crate::shared::interface::check::check_failed;
use crate::shared::{forwarding, links, subnet};

/// Where the IPAM plugin returned no gateway, uses the subnet's first host address.
///
/// # Errors
/// Code 7 if there is no gateway address other than the pod's own.
pub fn choose_gateways(result: &mut AddResult) -> Result<()> {
    for ip in &mut result.ips {
        let gateway = ip.gateway.or_else(|| {
            let first = subnet::first_host(ip.address);
            // A /32 or /128 has no such address.
            ip.address.contains(first).then_some(first)
        });
        if gateway.is_none_or(|gateway| gateway == ip.address.ip()) {
            let problem = if ip.gateway.is_some() {
                "the same address as gateway"
            } else {
                "no gateway"
            };
            return Err(Error::invalid_config(format!(
                "the IPAM plugin returned {} with {problem}, but the host end needs another address: add \"gateway\" to \"ipam\"",
                ip.address,
            )));
        }
        ip.gateway = gateway;
    }
    Ok(())
}

/// Brings the host end up before the pod has addresses, for an IPAM plugin that uses the link.
pub fn connect_early(host: &mut Handle, name: &str) -> Result<()> {
    links::disable_ipv6_autoconfiguration(name);
    host.execute(vec![link::set_up_by_name(name)])
        .map_err(kernel)
}

/// Adds the gateway addresses to the host end, brings it up and adds the routes to the pod's
/// addresses.
///
/// # Errors
/// Code 4 if the host already has a route to one of the addresses; otherwise the kernel's error.
pub fn configure(host: &mut Handle, name: &str, result: &AddResult) -> Result<()> {
    let index = links::require(host, name)?.index;
    if result.ips.iter().any(|ip| ip.address.is_ipv6()) {
        links::disable_ipv6_autoconfiguration(name);
    } else {
        links::ignore_router_advertisements(name);
    }
    // Duplicate address detection would keep an IPv6 gateway unusable for about a second.
    let flags = address::Flags {
        nodad: true,
        ..address::Flags::default()
    };
    let mut gateways: Vec<IpAddr> = result.ips.iter().filter_map(|ip| ip.gateway).collect();
    gateways.sort_unstable();
    gateways.dedup();
    let mut batch: Vec<_> = gateways
        .iter()
        .map(|gateway| address::add(index, IpNetwork::from(*gateway), flags))
        .collect();
    batch.push(link::set_up(index));
    host.execute(batch).map_err(kernel)?;
    links::wait_for_addresses(host, index, gateways)?;
    for ip in &result.ips {
        let route = pod_route(index, ip.address);
        match host.execute(vec![route.create()]) {
            Err(error) if error.is_already_exists() => return Err(route_exists(host, &route)),
            result => result.map_err(kernel)?,
        }
    }
    Ok(())
}

/// The name and alias of the link that the host's route to `destination` uses. Kernel errors also
/// yield `None`, since the result is only used in an error message.
fn link_of_route(host: &mut Handle, destination: IpNetwork) -> Option<String> {
    let routes = host.routes(RouteFilter::default()).ok()?;
    let route = routes.iter().find(|route| route.dst == destination)?;
    let link = host.link_by_index(route.dev?).ok()??;
    Some(match link.alias {
        Some(alias) => format!("{} ({alias})", link.name),
        None => link.name,
    })
}

/// The error returned when the host already routes the pod's address through another link.
fn route_exists(host: &mut Handle, route: &Route) -> Error {
    let link = link_of_route(host, route.dst).unwrap_or_else(|| "another link".to_owned());
    Error::new(
        Code::InvalidEnvironment,
        format!(
            "the host already has a route to {} through {link}: use another address for this pod, or delete that link",
            route.dst.ip()
        ),
    )
}

/// Checks that the host end still has the state that [`configure`] created.
///
/// # Errors
/// Code 999 for the first difference.
pub fn check(host: &mut Handle, host_end: &Link, result: &AddResult) -> Result<()> {
    let name = &host_end.name;
    if !host_end.up {
        return Err(check_failed(format!(
            "{name} is down: run `ip link set {name} up`"
        )));
    }
    let addresses = host.addresses(Some(host_end.index)).map_err(kernel)?;
    let routes = host
        .routes(RouteFilter::link(host_end.index))
        .map_err(kernel)?;
    for ip in &result.ips {
        let is_missing = |gateway: &IpAddr| {
            !gateway.is_unspecified()
                && !addresses
                    .iter()
                    .any(|address| address.network.ip() == *gateway)
        };
        if let Some(gateway) = ip.gateway.filter(is_missing) {
            return Err(check_failed(format!(
                "{name} does not have the gateway address {gateway} any more: run `ip address add {gateway} dev {name}`"
            )));
        }
        let expected = pod_route(host_end.index, ip.address);
        if !routes.iter().any(|route| route.dst == expected.dst) {
            return Err(check_failed(format!(
                "the host does not have the route to {0} any more: run `ip route add {0} dev {name}`",
                ip.address.ip()
            )));
        }
        let forwarding = forwarding::key(IpFamily::of(ip.address.ip()));
        if sysctl::get(forwarding).map_err(kernel)? == "0" {
            return Err(check_failed(format!(
                "IP forwarding is disabled on the host: run `sysctl -w {forwarding}=1`"
            )));
        }
    }
    Ok(())
}

fn pod_route(index: u32, address: IpNetwork) -> Route {
    Route {
        dev: Some(index),
        ..Route::to(IpNetwork::from(address.ip()))
    }
}
