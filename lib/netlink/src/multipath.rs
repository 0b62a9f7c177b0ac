//! Detects whether the host chooses among several next hops, with a multipath route or a nexthop
//! group.
//!
//! On such a host, the fast path doesn't take its shortcut around the VXLAN device.

use netlink_packet_core::NlasIterator;
use nix::libc::{RTA_MULTIPATH, RTM_GETROUTE};

use crate::attributes::encode_attribute;
use crate::error::Result;
use crate::socket::Socket;

// include/uapi/linux/rtnetlink.h
const RTM_GETNEXTHOP: u16 = 106;
/// Restricts a dump of nexthops to groups.
const NHA_GROUPS: u16 = 9;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;

/// Length of `struct rtmsg`.
const ROUTE_HEADER_LENGTH: usize = 12;
/// A `struct rtmsg` that selects the routes of all families and tables.
const ALL_ROUTES: [u8; ROUTE_HEADER_LENGTH] = [0; ROUTE_HEADER_LENGTH];
/// A `struct nhmsg` that selects the nexthops of all families.
const ALL_NEXTHOPS: [u8; 8] = [0; 8];

pub(crate) fn exists(socket: &mut Socket) -> Result<bool> {
    let mut has_multipath_route = false;
    socket.scan(RTM_GETROUTE, &ALL_ROUTES, "routes", |_, route| {
        has_multipath_route |= has_several_hops(route);
    })?;

    let mut all_groups = ALL_NEXTHOPS.to_vec();
    all_groups.extend(encode_attribute(NHA_GROUPS, Vec::new()));
    let mut has_group = false;
    socket.scan(RTM_GETNEXTHOP, &all_groups, "nexthops", |_, _| {
        has_group = true
    })?;
    Ok(has_multipath_route || has_group)
}

/// Whether a message describes an IPv4 or IPv6 route with several paths.
fn has_several_hops(route: &[u8]) -> bool {
    let Some(([family, ..], attributes)) = route.split_first_chunk::<ROUTE_HEADER_LENGTH>() else {
        return false;
    };
    // Multicast routes have families of their own. Their `RTA_MULTIPATH` lists the output links.
    if !matches!(*family, AF_INET | AF_INET6) {
        return false;
    }
    NlasIterator::new(attributes).any(|attribute| match attribute {
        Ok(attribute) => attribute.kind() == RTA_MULTIPATH,
        // An unreadable attribute might be `RTA_MULTIPATH`, and a false positive is the safer
        // mistake.
        Err(_) => true,
    })
}
