//! Builds the reply to a path query from the current kernel state and the leases.
//!
//! A query names the source and the destination of a packet from another node, and says in
//! `is_vxlan` whether the packet arrives through the overlay's devices or directly on the uplink.

use std::fmt::Display;
use std::net::IpAddr;

use cni::identity;
use foreign_rules::{FilterHook, FirstPacket, TCP, refusing_chains};
use netlink::sysctl::Tree;
use netlink::{Handle, Link, Route, RouteFilter, nft};
use node_api::Problem;
use node_api::channel::path_query::{InterfaceState, PathQuery, PathReply, PodState, RouteTarget};
use node_api::config::Config;
use node_api::names::{DEVICES, PROTOCOL, SUBNET_METRIC, TUNNELS};
use node_host::forwarding;
use node_host::leases::leases;
use node_host::tables::TABLE;
use tracing::debug;

use crate::overlay::OverlayReport;

/// The `rp_filter` value for strict mode, in which the route back to the source must use the
/// interface that the packet arrived on (RFC 3704, section 2.2).
const STRICT_RP_FILTER: u8 = 1;

/// Works out how this node would forward the queried packet. Fails if the destination's route or
/// pod can't be read.
pub fn lookup(
    config: &Config,
    report: &OverlayReport,
    query: &PathQuery,
) -> Result<PathReply, Problem> {
    let mut handle = Handle::new()?;
    let bridge = handle.link(&config.bridge)?;
    let bridge_index = bridge.as_ref().map(|link| link.index);
    let route = match handle.route_to(query.dst)? {
        None if is_rejected(&mut handle, query.dst)? => RouteTarget::Rejected,
        None => RouteTarget::Missing,
        Some(route) if route.local => RouteTarget::Node,
        Some(route) if Some(route.dev) == bridge_index => RouteTarget::Pods,
        Some(_) => RouteTarget::Elsewhere,
    };
    Ok(PathReply {
        passes_rp_filter: passes_rp_filter(config, report, &mut handle, query),
        route,
        forwards: is_forwarding_enabled(config, report, &mut handle, query),
        is_forward_dropped: is_forward_dropped(config, &mut handle, query),
        bridge: bridge.as_ref().map(interface_state),
        pod: pod_state(&mut handle, &config.network, query.dst)?,
        has_return_route: has_return_route(report, &mut handle, query.src),
    })
}

/// Logs an error and turns it into `None`. For reads that only one check depends on: that check
/// then reports no obstacle.
fn logged<T>(result: Result<T, impl Display>) -> Option<T> {
    result
        .inspect_err(|error| debug!(%error, "a check of a path query is skipped"))
        .ok()
}

/// Whether a route rejects the packets to `dst`. Our own route for a node's subnet doesn't count: it
/// only takes effect if the proper route is missing.
fn is_rejected(handle: &mut Handle, dst: IpAddr) -> netlink::Result<bool> {
    let routes = handle.reject_routes()?;
    Ok(routes
        .iter()
        .filter(|route| (route.protocol, route.priority) != (PROTOCOL, SUBNET_METRIC))
        .any(|route| route.dst.is_ipv4() == dst.is_ipv4() && route.dst.contains(dst)))
}

/// Whether the reverse path filter accepts the packet on the interface on which it arrives. IPv6
/// has no such filter.
fn passes_rp_filter(
    config: &Config,
    report: &OverlayReport,
    handle: &mut Handle,
    query: &PathQuery,
) -> bool {
    if query.src.is_ipv6() {
        return true;
    }
    let interfaces = if query.is_vxlan {
        // The query doesn't say which overlay device the packet arrives on, so accept any of them.
        [&DEVICES[..], &TUNNELS].concat()
    } else if let Some(underlay) = &report.underlay {
        vec![underlay.name.as_str()]
    } else {
        return true;
    };
    let tree = Tree::new(&config.sysctl_dir);
    let rp_filter = |interface: &str| -> u8 {
        let value = logged(tree.get(&format!("net/ipv4/conf/{interface}/rp_filter")));
        value
            .and_then(|value| logged(value.parse::<u8>()))
            .unwrap_or(0)
    };
    let return_route = logged(handle.route_to(query.src)).flatten();
    let return_index = return_route.map(|route| route.dev);
    let links: Vec<Link> = interfaces
        .into_iter()
        .filter_map(|name| logged(handle.link(name)).flatten())
        .collect();
    let accepts = |link: &Link| {
        // The kernel uses the maximum of the values for `all` and for the interface.
        let mode = rp_filter("all").max(rp_filter(&link.name));
        mode != STRICT_RP_FILTER || Some(link.index) == return_index
    };
    // If none of the interfaces can be read, the check finds no obstacle.
    links.is_empty() || links.iter().any(accepts)
}

/// Whether the sysctls allow forwarding on the packet's input interface, and on the bridge, where
/// the response comes in.
fn is_forwarding_enabled(
    config: &Config,
    report: &OverlayReport,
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

/// Returns the name of the interface that the route to `address` uses.
fn interface_to(handle: &mut Handle, address: IpAddr) -> Option<String> {
    let route = logged(handle.route_to(address)).flatten()?;
    let link = logged(handle.link_by_index(route.dev)).flatten()?;
    Some(link.name)
}

/// Whether the overlay has a route back to `src`. Also true if `src` is outside all peers' pod
/// CIDRs, since no route is needed then.
fn has_return_route(report: &OverlayReport, handle: &mut Handle, src: IpAddr) -> bool {
    let mut peer_cidrs = report.peers.values().flat_map(|peer| peer.cidrs());
    if !peer_cidrs.any(|cidr| cidr.contains(src)) {
        return true;
    }
    let ours = RouteFilter {
        protocol: Some(PROTOCOL),
        table: Some(netlink::route::MAIN_TABLE),
        dev: None,
    };
    let covers = |route: &Route| route.dst.contains(src);
    logged(handle.routes(ours)).is_none_or(|routes| routes.iter().any(covers))
}

/// Whether another program's chain refuses forwarded TCP connections from the query's source to its
/// destination. If the query has no port, the chain must refuse every port.
fn is_forward_dropped(config: &Config, handle: &mut Handle, query: &PathQuery) -> bool {
    let packet = FirstPacket {
        source: query.src,
        destination: query.dst,
        input: interface_to(handle, query.src),
        output: Some(config.bridge.clone()),
        protocol: TCP,
        port: query.tcp_port,
    };
    let Some(mut nft) = logged(nft::Handle::new()) else {
        return false;
    };
    // Skip our own tables, whose names all start with `TABLE.name`.
    let chains = logged(refusing_chains(
        &mut nft,
        FilterHook::Forward,
        &packet,
        TABLE.name,
    ));
    // A refusal has exceptions if an earlier rule that we can't evaluate might accept the packet.
    chains.is_some_and(|chains| chains.iter().any(|chain| !chain.refusal.has_exceptions))
}

/// Checks whether `dst` is leased to a pod, and reads the state of that pod's host-side veth.
fn pod_state(handle: &mut Handle, network: &str, dst: IpAddr) -> Result<PodState, Problem> {
    let Some(lease) = leases(network)?
        .into_iter()
        .find(|lease| lease.address == dst)
    else {
        return Ok(PodState::NotLeased);
    };
    let Some(owner) = lease.owner else {
        return Ok(PodState::LeaseOnly);
    };
    Ok(match handle.link(&identity::host_link_name(&owner.0))? {
        Some(host_end) => PodState::Interface(interface_state(&host_end)),
        None => PodState::LeaseOnly,
    })
}

fn interface_state(link: &Link) -> InterfaceState {
    let alias = link.alias.as_deref().unwrap_or_default();
    InterfaceState {
        mtu: link.mtu,
        is_up: link.up,
        // A bridge gets its carrier from its ports, so a missing carrier is reported for the pod's
        // port instead.
        has_carrier: link.carrier || link.bridge.is_some(),
        is_forwarding: link.port.as_ref().is_none_or(|port| port.forwarding),
        // The plugins set the bridge's alias to `heddle`, and start each host-side veth's alias
        // with `heddle/`.
        is_ours: alias.starts_with("heddle"),
    }
}
