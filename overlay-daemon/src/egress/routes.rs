//! Each gateway's routing rule and routing table. They are installed only while a local pod uses
//! the gateway, because route lookups are faster without rules.

use std::collections::BTreeMap;
use std::net::IpAddr;

use base::IpFamily;
use egress::Gateway;
use netlink::{Handle, MarkRule, Route, RouteFilter};
use node_api::config::Config;
use node_api::names::{EGRESS_MARK_MASK, PROTOCOL, egress_mark, egress_table, is_egress_table};
use node_host::routing_rules;

/// Updates our rules and routes to match `gateways`. Returns whether anything changed.
pub(super) fn write(
    handle: &mut Handle,
    config: &Config,
    gateways: &BTreeMap<IpAddr, Gateway>,
) -> netlink::Result<bool> {
    let priority = routing_rules::early_priority(handle)?;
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
    let routes = own_routes(handle)?;
    let lacks = |routes: &[Route], route: &Route| !routes.iter().any(|it| is_same(it, route));

    let mut requests = Vec::new();
    let stale_routes = routes.iter().filter(|route| lacks(&wanted_routes, route));
    requests.extend(stale_routes.map(Route::delete));
    let missing_routes = wanted_routes.iter().filter(|route| lacks(&routes, route));
    requests.extend(missing_routes.map(Route::replace));
    let has_changed = !requests.is_empty();
    handle.execute(requests)?;
    let changed_rules = routing_rules::replace_mark_rules(handle, &wanted_rules, is_egress_table)?;
    Ok(has_changed || changed_rules > 0)
}

/// The index of the link through which the kernel sends a slot's packets to `address`, or `None` if
/// the rule or the route is missing.
pub fn gateway_link(
    handle: &mut Handle,
    address: IpAddr,
    slot: u8,
) -> netlink::Result<Option<u32>> {
    let table = egress_table(slot);
    let mut rules = routing_rules::mark_rules(handle, is_egress_table)?.into_iter();
    if !rules.any(|rule| rule.table == table && rule.family == IpFamily::of(address)) {
        return Ok(None);
    }
    let mut routes = own_routes(handle)?.into_iter();
    let route = routes.find(|route| route.table == Some(table) && route.gw == Some(address));
    Ok(route.and_then(|route| route.dev))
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
