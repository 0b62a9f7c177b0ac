//! Removes the rules of an attachment, and returns its routes to the main table.

use cni::{Call, Result};
use netlink::netns::Netns;
use netlink::route::MAIN_TABLE;
use netlink::{Handle, Link, Route, RouteFilter, SourceRule};

use super::add_optional_route;
use super::plan::{FIRST_TABLE, PROTOCOL};
use crate::shared::error::{ignore_missing, kernel};
use crate::shared::interface::check::attachment_ips;
use crate::shared::subnet;

/// `RTPROT_UNSPEC`, the protocol of the reference plugin's rules.
const UNSPECIFIED_PROTOCOL: u8 = 0;
/// `RT_TABLE_DEFAULT`, the first of the kernel's own tables.
const DEFAULT_TABLE: u32 = 253;

/// Deletes the rules and routes that this plugin added for the attachment, and moves the other
/// routes back to the main table. `tables` lists extra tables that an incomplete ADD may have left
/// without a rule. Returns whether there were any rules.
pub fn remove(call: &Call, netns: &Netns, tables: &[u32]) -> Result<bool> {
    let mut pod = Handle::in_netns(netns).map_err(kernel)?;
    let eth = pod.link(&call.attachment.ifname).map_err(kernel)?;
    let mut rules = attachment_rules(&mut pod, call, eth.as_ref())?;
    rules.retain(|rule| rule.protocol == Some(PROTOCOL));
    delete_rules(&mut pod, &rules)?;
    let Some(eth) = eth else {
        return Ok(!rules.is_empty());
    };
    let routes = pod.routes(RouteFilter::link(eth.index)).map_err(kernel)?;
    // Collect tables from both our rules and our routes, because an interrupted call may have left
    // only one or the other.
    let from_rules = rules.iter().map(|rule| rule.table);
    let from_routes = routes
        .iter()
        .filter(|route| route.protocol == Some(PROTOCOL))
        .filter_map(|route| route.table);
    let mut tables: Vec<u32> = from_rules
        .chain(from_routes)
        .chain(tables.iter().copied())
        .collect();
    // sbr does not change the routes of a configured table.
    let configured = configured_table(call);
    tables.retain(|table| *table != MAIN_TABLE && configured != Some(*table));
    restore_routes(&mut pod, routes, &tables)?;
    Ok(!rules.is_empty())
}

/// Deletes the rules that the reference plugin may have added for the attachment. They have no
/// mark, so only the table distinguishes them from other programs' rules.
pub fn remove_reference_rules(call: &Call, netns: &Netns) -> Result<()> {
    let mut pod = Handle::in_netns(netns).map_err(kernel)?;
    let eth = pod.link(&call.attachment.ifname).map_err(kernel)?;
    let configured = configured_table(call);
    let mut rules = attachment_rules(&mut pod, call, eth.as_ref())?;
    rules.retain(|rule| {
        let is_automatic = (FIRST_TABLE..DEFAULT_TABLE).contains(&rule.table);
        matches!(rule.protocol, Some(UNSPECIFIED_PROTOCOL) | None)
            && configured.map_or(is_automatic, |table| table == 0 || table == rule.table)
    });
    delete_rules(&mut pod, &rules)
}

/// The `table` key. DEL must succeed even if the value is invalid, so an invalid value counts as
/// absent.
fn configured_table(call: &Call) -> Option<u32> {
    call.conf.parse_key(&["table"]).unwrap_or_default()
}

/// The single-address rules whose address is on the attachment's interface, or is no longer on any
/// of the pod's interfaces.
fn attachment_rules(pod: &mut Handle, call: &Call, eth: Option<&Link>) -> Result<Vec<SourceRule>> {
    let addresses = pod.addresses(None).map_err(kernel)?;
    let result = call.conf.prev_result.as_ref();
    let is_own = |rule: &SourceRule| {
        let ip = rule.source.ip();
        let mut addresses = addresses.iter();
        match addresses.find(|address| address.network.ip() == ip) {
            Some(address) => eth.is_some_and(|eth| eth.index == address.index),
            // No interface has the address any more. We recognize our own rules by their protocol
            // number. The reference plugin's rules have none, so their address must appear in
            // `prevResult`.
            None => {
                rule.protocol == Some(PROTOCOL)
                    || result.is_some_and(|result| {
                        attachment_ips(call, result).any(|own| own.address.ip() == ip)
                    })
            }
        }
    };
    let mut rules = pod.rules().map_err(kernel)?;
    rules.retain(|rule| subnet::is_host(rule.source) && is_own(rule));
    Ok(rules)
}

fn delete_rules(pod: &mut Handle, rules: &[SourceRule]) -> Result<()> {
    rules
        .iter()
        .try_for_each(|rule| ignore_missing(pod.execute(vec![rule.delete()])))
}

/// Moves routes in `tables` back to the main table if they came from there, and deletes the routes
/// that sbr added.
fn restore_routes(pod: &mut Handle, routes: Vec<Route>, tables: &[u32]) -> Result<()> {
    let (added, mut moved): (Vec<_>, Vec<_>) = routes
        .into_iter()
        .filter(|route| {
            let is_in_tables = route.table.is_some_and(|table| tables.contains(&table));
            let is_source_hint =
                route.table == Some(MAIN_TABLE) && route.protocol == Some(PROTOCOL);
            is_in_tables || is_source_hint
        })
        .partition(|route| route.protocol == Some(PROTOCOL));
    for route in &added {
        ignore_missing(pod.execute(vec![route.delete()]))?;
    }
    // The kernel requires a route to each gateway: add routes with a gateway last, and delete them
    // first.
    moved.sort_by_key(|route| route.gw.is_some());
    for route in &moved {
        let in_main = Route {
            table: Some(MAIN_TABLE),
            ..route.clone()
        };
        add_optional_route(pod, &in_main)?;
    }
    for route in moved.iter().rev() {
        ignore_missing(pod.execute(vec![route.delete()]))?;
    }
    Ok(())
}
