//! Routes that drop packets: blackhole, unreachable and prohibit.

use std::cmp::Reverse;
use std::net::IpAddr;

use netlink::{Handle, RejectRoute, RejectType};
use node_api::names::{OWN_CIDR_METRIC, PROTOCOL};

use super::result::Hop;

/// Builds the hop for a blackhole, unreachable or prohibit route that matches `dst`, if there is
/// one. All tables are searched. The longest prefix wins, then the lowest metric.
pub fn find(handle: &mut Handle, place: &str, dst: IpAddr) -> Option<Hop> {
    // These routes only refine the cause. On error, callers still report that there is no route.
    let routes = handle.reject_routes().ok()?;
    let matching = routes
        .into_iter()
        .filter(|route| route.dst.is_ipv4() == dst.is_ipv4() && route.dst.contains(dst));
    let route = matching.min_by_key(|route| (Reverse(route.dst.prefix()), route.priority))?;
    let is_ours = route.protocol == PROTOCOL;
    let hop = Hop::new(place, format!("route {}", route.dst), "").with_ours(is_ours);
    // The daemon adds reject routes for its own pod CIDRs, and for addresses that need encryption.
    // The metric tells the two kinds apart.
    if is_ours && route.priority == OWN_CIDR_METRIC {
        let reason = "it is in this node's subnet, but the node has no pods or containers";
        return Some(hop.lost(reason, "heddle pods shows the addresses in use"));
    }
    if is_ours {
        let reason = "packets to it must be encrypted, but there is no tunnel to its node";
        let remedy = "heddle doctor names the cause";
        return Some(hop.lost(reason, remedy));
    }
    Some(hop.lost(reason(&route), remedy(&route)))
}

/// What another program's route does with the packet.
fn reason(route: &RejectRoute) -> String {
    let (article, response) = match route.kind {
        RejectType::Blackhole => ("a", "without a response to the sender"),
        RejectType::Unreachable => ("an", "and responds \"host unreachable\""),
        RejectType::Prohibit => ("a", "and responds \"administratively prohibited\""),
    };
    let kind = route.kind.as_str();
    format!(
        "{article} {kind} route drops packets to {}, {response}",
        route.dst
    )
}

/// The command that deletes another program's route.
fn remedy(route: &RejectRoute) -> String {
    let table = match route.table {
        netlink::route::MAIN_TABLE => String::new(),
        table => format!(" table {table}"),
    };
    let kind = route.kind.as_str();
    format!(
        "ip route delete {kind} {}{table}; remove it where it is configured",
        route.dst
    )
}
