//! Makes a container prefer IPv4 without taking IPv6 away.
//!
//! glibc sorts a destination last if its source address is deprecated (RFC 6724, section 6, rule
//! 3). Such an address still works in both directions. musl, Go and c-ares ignore this rule, but
//! already sort IPv4 before unique local addresses.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use netlink_packet_core::NLM_F_REPLACE;
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage, CacheInfo};
use nix::libc::{IFA_F_DEPRECATED, RTM_GETADDR, RTM_NEWADDR};

use super::{message, object, parse_with_flags};
use crate::error::Result;
use crate::netns::Netns;
use crate::request::{Request, emit};
use crate::route::Route;
use crate::socket::Socket;
use crate::sysctl;

const FOREVER: u32 = u32::MAX;

/// See [`Handle::prefer_ipv4`](crate::Handle::prefer_ipv4).
pub(crate) fn prefer_ipv4(
    socket: &mut Socket,
    netns: &Netns,
    link: &str,
    own: &[IpAddr],
) -> Result<()> {
    if !own.iter().any(IpAddr::is_ipv4) {
        return Ok(());
    }
    let query = emit(&AddressMessage::default());
    let requests = socket.dump(RTM_GETADDR, &query, "addresses", |_, payload| {
        let Some((address, flags)) = parse_with_flags(payload)? else {
            return Ok(None);
        };
        let ip = address.network.ip();
        let is_pending = ip.is_ipv6() && own.contains(&ip) && flags & IFA_F_DEPRECATED == 0;
        Ok(is_pending.then(|| deprecate(address.index, address.network, flags)))
    })?;
    if requests.is_empty() {
        return Ok(());
    }
    // Without this, the kernel would prefer another interface's address as the source (RFC 6724,
    // section 5, rule 3), and the node would drop the packets. Unlike setting a source on each
    // route, this also covers routes added by other programs.
    let key = format!("net/ipv6/conf/{link}/use_oif_addrs_only");
    netns.run(|| sysctl::set(&key, "1"))??;
    socket.execute(&requests)
}

/// See [`Handle::pin_ipv6_source`](crate::Handle::pin_ipv6_source).
pub(crate) fn pinned_routes(routes: Vec<Route>, own: &[IpAddr]) -> Vec<Request> {
    let Some(source) = own.iter().copied().find(IpAddr::is_ipv6) else {
        return Vec::new();
    };
    let leads_to_containers = |route: &Route| match route.dst {
        IpNetwork::V6(to) => to.prefix() > 0 && !to.ip().is_unicast_link_local(),
        IpNetwork::V4(_) => false,
    };
    let routes = routes.into_iter().filter(leads_to_containers);
    routes
        .filter(|route| route.src.is_none())
        .map(|route| {
            Route {
                src: Some(source),
                ..route
            }
            .replace()
        })
        .collect()
}

/// Equivalent to `ip address change ADDRESS/LEN dev NAME preferred_lft 0`. The request replaces the
/// address's flags, so it repeats the current `flags`.
fn deprecate(index: u32, network: IpNetwork, flags: u32) -> Request {
    let mut lifetimes = CacheInfo::default();
    lifetimes.ifa_valid = FOREVER;
    let mut message = message(index, network);
    message.attributes.extend([
        AddressAttribute::Flags(AddressFlags::from_bits_retain(flags)),
        AddressAttribute::CacheInfo(lifetimes),
    ]);
    let object = object(index, network);
    Request::new(RTM_NEWADDR, NLM_F_REPLACE, &message, "deprecate", object)
}
