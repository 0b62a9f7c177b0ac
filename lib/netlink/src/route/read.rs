//! Parses routes, and queries the kernel's routing decisions.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base::IpFamily;
use ipnetwork::IpNetwork;
use netlink_packet_route::route::{RouteAttribute, RouteFlags, RouteMessage, RouteProtocol};
use nix::errno::Errno;
use nix::libc::{
    RTA_DST, RTA_GATEWAY, RTA_METRICS, RTA_MULTIPATH, RTA_OIF, RTA_PREFSRC, RTA_PRIORITY,
    RTA_TABLE, RTM_F_CLONED, RTM_GETROUTE, RTN_LOCAL, RTN_UNICAST,
};

use super::unicast::{MAIN_TABLE, ResolvedRoute, Route, RouteFilter};
use crate::attributes::{ip, number, skip, split_header, try_each_attribute};
use crate::error::Result;
use crate::request::emit;
use crate::socket::Socket;

/// The table of local and broadcast addresses, which the kernel maintains (`RT_TABLE_LOCAL`).
const LOCAL_TABLE: u32 = 255;

const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;

pub(super) const ABOUT: &str = "a route";
/// Length of `struct rtmsg`.
pub(super) const HEADER_LENGTH: usize = 12;
/// Length of `struct rtnexthop`.
const HOP_HEADER_LENGTH: usize = 8;
/// Length of the address family field that precedes the address in `struct rtvia`.
const VIA_HEADER_LENGTH: usize = 2;

// include/uapi/linux/rtnetlink.h
const RTNH_F_ONLINK: u32 = 4;
const RTA_VIA: u16 = 18;
const RTA_NH_ID: u16 = 30;
const RTAX_MTU: u16 = 2;
const RTAX_ADVMSS: u16 = 8;

/// The unicast routes that match `filter`, once for each equal-cost path.
pub(crate) fn list(socket: &mut Socket, filter: RouteFilter) -> Result<Vec<Route>> {
    let mut message = RouteMessage::default();
    message.header.protocol = filter
        .protocol
        .map_or(RouteProtocol::Unspec, RouteProtocol::from);
    message
        .attributes
        .extend(filter.dev.map(RouteAttribute::Oif));
    message
        .attributes
        .extend(filter.table.map(RouteAttribute::Table));
    let routes = socket.dump(RTM_GETROUTE, &emit(&message), "routes", |_, payload| {
        let mut paths = parse(payload)?;
        // Linux before 4.20 ignores the filter in the query.
        paths.retain(|route| is_selected(route, &filter));
        Ok(Some(paths))
    })?;
    Ok(routes.into_iter().flatten().collect())
}

/// Whether a route matches a filter. A filter without a table selects all tables except `local`.
fn is_selected(route: &Route, filter: &RouteFilter) -> bool {
    let table = route.table.unwrap_or(MAIN_TABLE);
    let has_table = match filter.table {
        Some(wanted) => table == wanted,
        None => table != LOCAL_TABLE,
    };
    let has_link = filter.dev.is_none() || route.dev == filter.dev;
    let has_protocol = filter.protocol.is_none() || route.protocol == filter.protocol;
    has_table && has_link && has_protocol
}

/// Looks up the route to `destination`. `condition` is an optional extra input to the lookup, such
/// as a link or a mark. Returns `None` if the destination is unreachable.
pub(crate) fn lookup(
    socket: &mut Socket,
    destination: IpAddr,
    condition: Option<RouteAttribute>,
) -> Result<Option<ResolvedRoute>> {
    let mut message = query(destination);
    message.attributes.extend(condition);
    Ok(ask(socket, &message, destination, parse_resolved)?.flatten())
}

/// The table entry and the path that the kernel selects for a packet from this host's address
/// `source` to `destination`. Returns `None` if the destination is unreachable.
pub(crate) fn matching(
    socket: &mut Socket,
    source: IpAddr,
    destination: IpAddr,
) -> Result<Option<Route>> {
    let mut message = query(destination);
    message.header.source_prefix_length = IpFamily::of(source).bits();
    message
        .attributes
        .push(RouteAttribute::Source(source.into()));
    let Some(resolved) = ask(socket, &message, destination, parse_resolved)?.flatten() else {
        return Ok(None);
    };
    message.header.flags = RouteFlags::FibMatch;
    let paths = ask(socket, &message, destination, parse)?.unwrap_or_default();
    // Without `nexthop_compat_mode`, a route with a nexthop object names no link.
    let is_selected = |path: &Route| path.dev.is_none_or(|dev| dev == resolved.dev);
    Ok(paths.into_iter().find(is_selected).map(|path| Route {
        dev: Some(resolved.dev),
        ..path
    }))
}

fn query(destination: IpAddr) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = destination.into();
    message.header.destination_prefix_length = IpFamily::of(destination).bits();
    message.attributes = vec![RouteAttribute::Destination(destination.into())];
    message
}

/// Sends a lookup and parses the reply; `None` if the destination is unreachable.
fn ask<T>(
    socket: &mut Socket,
    query: &RouteMessage,
    destination: IpAddr,
    parse: fn(&[u8]) -> Result<T>,
) -> Result<Option<T>> {
    let object = || format!("route to {destination}");
    match socket.get(RTM_GETROUTE, &emit(query), object, parse) {
        Err(error) if error.errno().is_some_and(is_unreachable) => Ok(None),
        reply => reply,
    }
}

/// Whether a lookup failed because there is no route, or because it hit an `unreachable`,
/// `prohibit` or `blackhole` route.
fn is_unreachable(errno: Errno) -> bool {
    matches!(
        errno,
        Errno::ENETUNREACH | Errno::EHOSTUNREACH | Errno::EACCES | Errno::EINVAL
    )
}

/// Parses the reply to a lookup; `None` unless it is a local or unicast route with a link.
fn parse_resolved(payload: &[u8]) -> Result<Option<ResolvedRoute>> {
    let (header, attributes) = split_header::<HEADER_LENGTH>(ABOUT, payload)?;
    let [_family, _, _, _, _table, _protocol, _scope, route_type, ..] = *header;
    let mut dev = None;
    let mut gw = None;
    let mut src = None;
    let mut mtu = None;
    try_each_attribute(ABOUT, attributes, &mut |kind, value| {
        match kind {
            RTA_OIF => dev = Some(number(value)),
            RTA_GATEWAY | RTA_VIA => gw = gateway(kind, value),
            RTA_PREFSRC => src = ip(value),
            RTA_METRICS => try_each_attribute(ABOUT, value, &mut |metric, value| {
                if metric == RTAX_MTU {
                    mtu = Some(number(value)).filter(|mtu| *mtu > 0);
                }
                Ok(())
            })?,
            _ => {}
        }
        Ok(())
    })?;
    if !matches!(route_type, RTN_LOCAL | RTN_UNICAST) {
        return Ok(None);
    }
    Ok(dev.map(|dev| ResolvedRoute {
        dev,
        gw,
        src,
        local: route_type == RTN_LOCAL,
        mtu,
    }))
}

/// Reads the gateway from `RTA_GATEWAY`, or from `RTA_VIA`, which is used instead when an IPv4
/// route has an IPv6 next hop.
fn gateway(kind: u16, value: &[u8]) -> Option<IpAddr> {
    match kind {
        RTA_VIA => ip(skip(value, VIA_HEADER_LENGTH)),
        _ => ip(value),
    }
}

/// The unspecified address of an address family (`AF_…`); `None` if it is neither IPv4 nor IPv6.
pub(crate) fn unspecified_address(family: u8) -> Option<IpAddr> {
    match family {
        AF_INET => Some(Ipv4Addr::UNSPECIFIED.into()),
        AF_INET6 => Some(Ipv6Addr::UNSPECIFIED.into()),
        _ => None,
    }
}

/// The link of a route of any type; `None` if it has none or several.
pub(crate) fn output_link(payload: &[u8]) -> Option<u32> {
    let attributes = payload.get(HEADER_LENGTH..)?;
    let mut link = None;
    let parsed = try_each_attribute(ABOUT, attributes, &mut |kind, value| {
        if kind == RTA_OIF {
            link = Some(number(value));
        }
        Ok(())
    });
    // `None` is the safe result for a malformed message: the caller assumes that any link is
    // affected.
    if parsed.is_ok() { link } else { None }
}

/// Parses an IPv4 or IPv6 unicast route, once for each equal-cost path; returns nothing for other
/// routes.
pub(crate) fn parse(payload: &[u8]) -> Result<Vec<Route>> {
    let (header, attributes) = split_header::<HEADER_LENGTH>(ABOUT, payload)?;
    let [
        family,
        prefix_length,
        _,
        _,
        table,
        protocol,
        scope,
        route_type,
        flags @ ..,
    ] = *header;
    let flags = u32::from_ne_bytes(flags);
    let Some(unspecified) = unspecified_address(family) else {
        return Ok(Vec::new());
    };
    // A cloned route is a cache entry, such as a learned path MTU.
    if route_type != RTN_UNICAST || flags & RTM_F_CLONED != 0 {
        return Ok(Vec::new());
    }
    // The kernel never accepts a prefix longer than the address. A default route has no `RTA_DST`.
    let Ok(default_dst) = IpNetwork::new(unspecified, prefix_length) else {
        return Ok(Vec::new());
    };
    let mut route = Route {
        table: Some(table.into()),
        scope: Some(scope),
        protocol: Some(protocol),
        onlink: flags & RTNH_F_ONLINK != 0,
        ..Route::to(default_dst)
    };
    let mut paths = Vec::new();
    try_each_attribute(ABOUT, attributes, &mut |kind, value| {
        match kind {
            RTA_MULTIPATH => paths = value.to_vec(),
            RTA_DST => {
                // The prefix length was checked above.
                let network = ip(value).and_then(|ip| IpNetwork::new(ip, prefix_length).ok());
                route.dst = network.unwrap_or(default_dst);
            }
            RTA_GATEWAY | RTA_VIA => route.gw = gateway(kind, value),
            RTA_PREFSRC => route.src = ip(value),
            RTA_OIF => route.dev = Some(number(value)),
            RTA_TABLE => route.table = Some(number(value)),
            RTA_PRIORITY => route.priority = Some(number(value)),
            RTA_NH_ID => route.nexthop_id = Some(number(value)),
            RTA_METRICS => try_each_attribute(ABOUT, value, &mut |metric, value| {
                match metric {
                    RTAX_MTU => route.mtu = Some(number(value)),
                    RTAX_ADVMSS => route.advmss = Some(number(value)),
                    _ => {}
                }
                Ok(())
            })?,
            _ => {}
        }
        Ok(())
    })?;
    if paths.is_empty() {
        return Ok(vec![route]);
    }
    route_per_path(&route, &paths)
}

/// A copy of `route` for each of its paths. `paths` is the value of `RTA_MULTIPATH`: for each path
/// a `struct rtnexthop`, followed by attributes.
fn route_per_path(route: &Route, mut paths: &[u8]) -> Result<Vec<Route>> {
    let mut routes = Vec::new();
    while !paths.is_empty() {
        let (header, _) = split_header::<HOP_HEADER_LENGTH>(ABOUT, paths)?;
        let [length_0, length_1, flags, _weight, link @ ..] = *header;
        // The length includes the header. The lower bound keeps the loop finite for any input.
        let length = usize::from(u16::from_ne_bytes([length_0, length_1])).max(HOP_HEADER_LENGTH);
        let mut path = Route {
            gw: None,
            dev: Some(u32::from_ne_bytes(link)),
            onlink: u32::from(flags) & RTNH_F_ONLINK != 0,
            ..route.clone()
        };
        let attributes = paths.get(HOP_HEADER_LENGTH..length).unwrap_or_default();
        try_each_attribute(ABOUT, attributes, &mut |kind, value| {
            if matches!(kind, RTA_GATEWAY | RTA_VIA) {
                path.gw = gateway(kind, value);
            }
            Ok(())
        })?;
        routes.push(path);
        paths = skip(paths, length.next_multiple_of(4));
    }
    Ok(routes)
}
