//! Routes that drop packets: blackhole, unreachable and prohibit.

use std::cmp::Reverse;
use std::net::IpAddr;

use netlink::{Handle, RejectRoute, RejectType};
use node_api::names::{PROTOCOL, SUBNET_METRIC};

use super::result::Hop;

/// The blackhole, unreachable or prohibit route that matches `dst`, if there is one. All tables are
/// searched. The longest prefix wins, then the lowest metric.
pub fn find(handle: &mut Handle, dst: IpAddr) -> Option<RejectRoute> {
    // These routes only refine the cause. On error, callers still report that there is no route.
    let routes = handle.reject_routes().ok()?;
    let matching = routes
        .into_iter()
        .filter(|route| route.dst.is_ipv4() == dst.is_ipv4() && route.dst.contains(dst));
    matching.min_by_key(|route| (Reverse(route.dst.prefix()), route.priority))
}

/// Whether the daemon has put this route behind the one that leads to a node's subnet.
pub fn stands_in_for_subnet(route: &RejectRoute) -> bool {
    route.protocol == PROTOCOL && route.priority == SUBNET_METRIC
}

/// Builds the hop at which `route` drops the packet.
pub fn hop(route: &RejectRoute, place: &str) -> Hop {
    let is_ours = route.protocol == PROTOCOL;
    let hop = Hop::new(place, format!("route {}", route.dst), "").with_ours(is_ours);
    if stands_in_for_subnet(route) {
        let reason = "it is in the subnet of a node that is absent, or to which there is no path";
        hop.lost(reason, "heddle status shows the node and the cause")
    } else if is_ours {
        let reason = "packets to it must be encrypted, but there is no tunnel to its node";
        hop.lost(reason, "heddle doctor names the cause")
    } else {
        hop.lost(reason(route), remedy(route))
    }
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
