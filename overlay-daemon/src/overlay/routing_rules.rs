//! Keeps cluster traffic out of a VPN that captures all traffic with a routing rule, as Tailscale
//! does when it uses an exit node.
//!
//! We insert our own rule ahead of the VPN's to send cluster traffic to the main table. Our rule
//! exists only while it is needed, because route lookups are faster without rules. A rule or route
//! that explicitly targets the cluster's addresses is assumed to be intentional, and stays
//! effective.
//!
//! A *diversion* is another program's rule that comes before the main table, together with the
//! route in that rule's table that captures a range.

use ipnetwork::IpNetwork;
use netlink::route::MAIN_TABLE;
use netlink::{DestinationRule, Handle};
use node_api::names::PROTOCOL;
use node_host::routing_rules::{self, Diversion};

/// Adds the rules that `ranges` need and deletes our other rules. Returns the number of rules
/// changed.
pub(super) fn write(handle: &mut Handle, ranges: &[IpNetwork]) -> netlink::Result<usize> {
    let rules = routing_rules::list(handle)?.into_iter();
    let (own, foreign): (Vec<_>, Vec<_>) =
        rules.partition(|rule| rule.protocol == PROTOCOL && rule.table == MAIN_TABLE);
    let mut wanted = Vec::new();
    for range in ranges {
        let diversion = routing_rules::diversion(handle, &foreign, *range)?;
        wanted.extend(diversion.and_then(|diversion| bypass(&diversion, *range)));
    }
    let missing = wanted.iter().filter(|rule| !own.contains(rule));
    let stale = own.iter().filter(|rule| !wanted.contains(rule));
    let requests: Vec<_> = missing
        .map(DestinationRule::create)
        .chain(stale.map(DestinationRule::delete))
        .collect();
    let count = requests.len();
    handle.execute(requests)?;
    Ok(count)
}

/// Returns a rule that sends `range` to the main table ahead of the diversion. Returns `None` if
/// the diversion targets this range on purpose, or if no rule can precede it.
fn bypass(Diversion { rule, route }: &Diversion, range: IpNetwork) -> Option<DestinationRule> {
    // A rule or route that is at least as specific as the range is meant for it.
    let names_range = rule.destination.prefix().max(route.dst.prefix()) >= range.prefix();
    if names_range {
        return None;
    }
    Some(DestinationRule {
        destination: range,
        table: MAIN_TABLE,
        priority: rule.priority.checked_sub(1)?,
        protocol: PROTOCOL,
        // Ignore the main table's default route, so that an address that belongs to no node is
        // routed as it would be without this rule.
        suppressed_prefix: Some(0),
    })
}
