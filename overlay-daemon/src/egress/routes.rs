//! Each gateway's routing rule and routing table. They are installed only while a local pod uses
//! the gateway, because route lookups are faster without rules.

use std::collections::BTreeMap;
use std::net::IpAddr;

use base::IpFamily;
use egress::Gateway;
use netlink::{Handle, MarkRule, Route, RouteFilter};
use node_api::config::Config;
use node_api::names::{EGRESS_MARK_MASK, PROTOCOL, egress_mark, egress_table, is_egress_table};
use node_host::routing_rules::{self, LOCAL_TABLE};

/// The priority of the rules, unless another program's rule would precede them.
const PRIORITY: u32 = 176;

/// Updates our rules and routes to match `gateways`. Returns whether anything changed.
pub(super) fn write(
    handle: &mut Handle,
    config: &Config,
    gateways: &BTreeMap<IpAddr, Gateway>,
) -> netlink::Result<bool> {
    let priority = priority(handle)?;
    let mut wanted_rules = Vec::new();
    let mut wanted_routes = Vec::new();
    for (&address, gateway) in gateways {
        wanted_rules.push(MarkRule {
            family: IpFamily::of(address),
            input: config.bridge.clone(),
            mark: egress_mark(gateway.slot),
            mask: EGRESS_MARK_MASK,
            table: egress_table(gateway.slot),
            priority,
            protocol: PROTOCOL,
        });
        wanted_routes.push(Route {
            gw: Some(address),
            dev: Some(gateway.link),
            table: Some(egress_table(gateway.slot)),
            protocol: Some(PROTOCOL),
            ..Route::to(base::all_addresses(IpFamily::of(address)))
        });
    }
    let rules = own_rules(handle)?;
    let routes = own_routes(handle)?;
    let lacks = |routes: &[Route], route: &Route| !routes.iter().any(|it| is_same(it, route));

    let mut requests = Vec::new();
    let stale_routes = routes.iter().filter(|route| lacks(&wanted_routes, route));
    requests.extend(stale_routes.map(Route::delete));
    let missing_routes = wanted_routes.iter().filter(|route| lacks(&routes, route));
    requests.extend(missing_routes.map(Route::replace));
    // If a rule's priority changes, add the new rule before deleting the old one.
    let missing_rules = wanted_rules.iter().filter(|rule| !rules.contains(rule));
    requests.extend(missing_rules.map(MarkRule::create));
    let stale_rules = rules.iter().filter(|rule| !wanted_rules.contains(rule));
    requests.extend(stale_rules.map(MarkRule::delete));
    let has_changed = !requests.is_empty();
    handle.execute(requests)?;
    Ok(has_changed)
}

/// The index of the link through which the kernel sends a slot's packets to `address`, or `None` if
/// the rule or the route is missing.
pub fn gateway_link(
    handle: &mut Handle,
    address: IpAddr,
    slot: u8,
) -> netlink::Result<Option<u32>> {
    let table = egress_table(slot);
    let mut rules = own_rules(handle)?.into_iter();
    if !rules.any(|rule| rule.table == table && rule.family == IpFamily::of(address)) {
        return Ok(None);
    }
    let mut routes = own_routes(handle)?.into_iter();
    let route = routes.find(|route| route.table == Some(table) && route.gw == Some(address));
    Ok(route.and_then(|route| route.dev))
}

/// Picks a priority ahead of all rules that apply to every packet. wg-quick, for example, inserts
/// its rules before any existing ones. The holder still routes the packets by its own rules.
fn priority(handle: &mut Handle) -> netlink::Result<u32> {
    let earlier = routing_rules::list(handle)?
        .into_iter()
        .filter(|rule| rule.protocol != PROTOCOL && rule.table != LOCAL_TABLE)
        .map(|rule| rule.priority.saturating_sub(1));
    Ok(earlier.fold(PRIORITY, u32::min))
}

/// Our rules; none on a kernel without policy routing.
fn own_rules(handle: &mut Handle) -> netlink::Result<Vec<MarkRule>> {
    let mut rules = match handle.mark_rules() {
        Err(error) if error.is_unsupported() => Vec::new(),
        rules => rules?,
    };
    rules.retain(|rule| rule.protocol == PROTOCOL && is_egress_table(rule.table));
    Ok(rules)
}

fn own_routes(handle: &mut Handle) -> netlink::Result<Vec<Route>> {
    let mut routes = handle.routes(RouteFilter {
        protocol: Some(PROTOCOL),
        ..RouteFilter::default()
    })?;
    routes.retain(|route| route.table.is_some_and(is_egress_table));
    Ok(routes)
}

/// Compares only the fields that our requests set. The kernel adds a scope and a metric.
fn is_same(one: &Route, other: &Route) -> bool {
    (one.table, one.dst, one.gw, one.dev) == (other.table, other.dst, other.gw, other.dev)
}
