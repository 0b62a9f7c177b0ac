//! Finds out whether the host chooses among several next hops. The numbers are those of include/uapi/linux/{rtnetlink,nexthop}.h.

use netlink_packet_core::{DefaultNla, NlasIterator};

use crate::error::Result;
use crate::request::emit;
use crate::socket::Socket;

const RTM_GETROUTE: u16 = 26;
const RTM_GETNEXTHOP: u16 = 106;
/// A `struct rtmsg` that selects the routes of all families and tables.
const ALL_ROUTES: [u8; 12] = [0; 12];
/// A `struct nhmsg` that selects the nexthops of all families.
const ALL_NEXTHOPS: [u8; 8] = [0; 8];
const RTA_MULTIPATH: u16 = 9;
/// Restricts a dump of nexthops to groups.
const NHA_GROUPS: u16 = 9;
/// `AF_INET` and `AF_INET6`. In the routes of multicast, `RTA_MULTIPATH` lists the output links.
const UNICAST_FAMILIES: [u8; 2] = [2, 10];

/// Whether a route of any table has several next hops, or a group of nexthops exists.
pub(crate) fn exists(socket: &mut Socket) -> Result<bool> {
    let mut is_found = false;
    socket.scan(RTM_GETROUTE, &ALL_ROUTES, "routes", |_, route| {
        is_found |= has_several_hops(route);
    })?;
    let only_groups = emit(&DefaultNla::new(NHA_GROUPS, Vec::new()));
    let query = [&ALL_NEXTHOPS[..], &only_groups].concat();
    socket.scan(RTM_GETNEXTHOP, &query, "nexthops", |_, _| is_found = true)?;
    Ok(is_found)
}

fn has_several_hops(route: &[u8]) -> bool {
    let Some(([family, ..], attributes)) = route.split_first_chunk::<{ ALL_ROUTES.len() }>() else {
        return false;
    };
    // An attribute that cannot be read might be that one.
    UNICAST_FAMILIES.contains(family)
        && NlasIterator::new(attributes)
            .any(|attribute| attribute.map_or(true, |attribute| attribute.kind() == RTA_MULTIPATH))
}
