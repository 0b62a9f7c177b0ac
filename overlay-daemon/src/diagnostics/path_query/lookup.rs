//! The response to a query, read from the current kernel state and the leases.

use std::net::IpAddr;

use cni::identity;
use foreign_rules::{FilterHook, FirstPacket, TCP, refusing_chains};
use netlink::sysctl::Tree;
use netlink::{Handle, Link, Route, RouteFilter, nft};
use node_api::channel::path_query::{InterfaceState, PathQuery, PathReply, PodState, RouteTarget};
use node_api::config::Config;
use node_api::names::{DEVICES, PROTOCOL, TUNNELS};
use node_host::forwarding;
use node_host::leases::leases;
use node_host::tables::TABLE;

use crate::overlay::Report;

/// How this node would forward the packet. `None` if the kernel cannot be queried.
pub fn lookup(config: &Config, report: &Report, query: &PathQuery) -> Option<PathReply> {
    let mut handle = Handle::new().ok()?;
    let bridge = handle.link(&config.bridge).ok()?;
    let bridge_index = bridge.as_ref().map(|link| link.index);
    let route = match handle.route_to(query.dst).ok()? {
        None if is_rejected(&mut handle, query.dst) => RouteTarget::Rejected,
        None => RouteTarget::Missing,
        Some(route) if route.local => RouteTarget::Node,
        Some(route) if Some(route.dev) == bridge_index => RouteTarget::Pods,
        Some(_) => RouteTarget::Elsewhere,
    };
    Some(PathReply {
        passes_rp_filter: passes_rp_filter(config, report, &mut handle, query),
        route,
        forwards: is_forwarding_enabled(config, report, &mut handle, query),
        is_forward_dropped: is_forward_dropped(config, &mut handle, query),
        bridge: bridge.as_ref().map(interface_state),
        pod: pod_state(&mut handle, &config.network, query.dst),
        has_return_route: has_return_route(report, &mut handle, query.src),
    })
}

fn is_rejected(handle: &mut Handle, dst: IpAddr) -> bool {
    let routes = handle.reject_routes().unwrap_or_default();
    routes
        .iter()
        .any(|route| route.dst.is_ipv4() == dst.is_ipv4() && route.dst.contains(dst))
}

/// The kernel uses the maximum of the values for `all` and for the interface. 1 is the strict mode: the route to the source
/// has to use the interface on which the packet arrived (RFC 3704, section 2.2).
fn passes_rp_filter(
    config: &Config,
    report: &Report,
    handle: &mut Handle,
    query: &PathQuery,
) -> bool {
    let interfaces = match (query.is_vxlan, &report.underlay) {
        _ if query.src.is_ipv6() => return true,
        (true, _) => [&DEVICES[..], &TUNNELS].concat(),
        (false, Some(underlay)) => vec![underlay.name.as_str()],
        (false, None) => return true,
    };
    let tree = Tree::new(&config.sysctl_dir);
    let rp_filter = |interface: &str| -> u8 {
        let value = tree.get(&format!("net/ipv4/conf/{interface}/rp_filter"));
        value.ok().and_then(|value| value.parse().ok()).unwrap_or(0)
    };
    let return_route = handle.route_to(query.src).ok().flatten();
    let return_index = return_route.map(|route| route.dev);
    let links = interfaces.into_iter().map(|name| handle.link(name));
    let links: Vec<Link> = links.filter_map(|link| link.ok().flatten()).collect();
    // A query does not contain the VXLAN device on which it arrived.
    links.is_empty()
        || links.iter().any(|link| {
            let is_strict = rp_filter("all").max(rp_filter(&link.name)) == 1;
            !is_strict || Some(link.index) == return_index
        })
}

/// Whether the packet and its response are forwarded.
fn is_forwarding_enabled(
    config: &Config,
    report: &Report,
    handle: &mut Handle,
    query: &PathQuery,
) -> bool {
    let input = if query.is_vxlan {
        interface_to(handle, query.src)
    } else {
        report
            .underlay
            .as_ref()
            .map(|underlay| underlay.name.clone())
    };
    let mut interfaces = input.iter().chain([&config.bridge]);
    interfaces.all(|name| forwarding::disabled_by(&config.sysctl_dir, query.dst, name).is_none())
}

fn interface_to(handle: &mut Handle, address: IpAddr) -> Option<String> {
    let route = handle.route_to(address).ok()??;
    Some(handle.link_by_index(route.dev).ok()??.name)
}

fn has_return_route(report: &Report, handle: &mut Handle, src: IpAddr) -> bool {
    let mut peer_cidrs = report.peers.values().flat_map(|peer| peer.cidrs());
    if !peer_cidrs.any(|cidr| cidr.contains(src)) {
        return true;
    }
    let ours = RouteFilter {
        protocol: Some(PROTOCOL),
        ..RouteFilter::default()
    };
    let covers = |route: &Route| route.dst.contains(src);
    handle
        .routes(ours)
        .map_or(true, |routes| routes.iter().any(covers))
}

fn is_forward_dropped(config: &Config, handle: &mut Handle, query: &PathQuery) -> bool {
    let packet = FirstPacket {
        source: query.src,
        destination: query.dst,
        input: interface_to(handle, query.src),
        output: Some(config.bridge.clone()),
        protocol: TCP,
        port: None,
    };
    nft::Handle::new().is_ok_and(|mut nft| {
        let chains = refusing_chains(&mut nft, FilterHook::Forward, &packet, TABLE.name);
        chains.is_ok_and(|chains| chains.iter().any(|chain| !chain.refusal.has_exceptions))
    })
}

fn pod_state(handle: &mut Handle, network: &str, dst: IpAddr) -> PodState {
    let leases = leases(network).unwrap_or_default();
    let Some(lease) = leases.into_iter().find(|lease| lease.address == dst) else {
        return PodState::NotLeased;
    };
    let name = lease.owner.map(|owner| identity::host_link_name(&owner.0));
    let link = name.and_then(|name| handle.link(&name).ok().flatten());
    link.map_or(PodState::LeaseOnly, |link| {
        PodState::Interface(interface_state(&link))
    })
}

fn interface_state(link: &Link) -> InterfaceState {
    let alias = link.alias.as_deref().unwrap_or_default();
    InterfaceState {
        mtu: link.mtu,
        is_up: link.up,
        has_carrier: link.carrier || link.bridge.is_some(),
        is_forwarding: link.port.as_ref().is_none_or(|port| port.forwarding),
        is_ours: alias.starts_with("heddle"),
    }
}
