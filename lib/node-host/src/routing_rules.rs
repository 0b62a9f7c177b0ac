//! Finds the routing rules that divert packets away from the main table, which holds Heddle's
//! routes. Also places Heddle's own rules for marked packets ahead of those rules.

use std::{cmp, fmt};

use ipnetwork::IpNetwork;
use netlink::route::MAIN_TABLE;
use netlink::{DestinationRule, Handle, MarkRule, Route, RouteFilter};
use node_api::names::PROTOCOL;

/// `RT_TABLE_LOCAL`: the host's own addresses.
pub const LOCAL_TABLE: u32 = 255;
/// The default priority of our rules for marked packets. We use a lower number if another program's
/// rule would otherwise come first.
const PRIORITY: u32 = 176;

/// A rule that precedes the main table, and the route in its table that captures the packets.
#[derive(Clone, Debug)]
pub struct Diversion {
    pub rule: DestinationRule,
    pub route: Route,
}

/// The rules for ordinary packets; none on a kernel without policy routing.
pub fn list(handle: &mut Handle) -> netlink::Result<Vec<DestinationRule>> {
    match handle.destination_rules() {
        Err(error) if error.is_unsupported() => Ok(Vec::new()),
        rules => rules,
    }
}

/// Picks a priority that puts our rules ahead of other programs' rules for ordinary packets. A
/// fixed priority is not enough: wg-quick, for example, inserts its rules before all existing ones.
pub fn early_priority(handle: &mut Handle) -> netlink::Result<u32> {
    let earlier = list(handle)?
        .into_iter()
        .filter(|rule| rule.protocol != PROTOCOL && rule.table != LOCAL_TABLE)
        .map(|rule| rule.priority.saturating_sub(1));
    Ok(earlier.fold(PRIORITY, u32::min))
}

/// Lists our rules for marked packets, limited to the routing tables for which `tables` returns
/// true. The list is empty on a kernel without policy routing.
pub fn mark_rules(handle: &mut Handle, tables: fn(u32) -> bool) -> netlink::Result<Vec<MarkRule>> {
    let mut rules = match handle.mark_rules() {
        Err(error) if error.is_unsupported() => Vec::new(),
        rules => rules?,
    };
    rules.retain(|rule| rule.protocol == PROTOCOL && tables(rule.table));
    Ok(rules)
}

/// Replaces the [`mark_rules`] for these tables. Returns the number of changes.
pub fn replace_mark_rules(
    handle: &mut Handle,
    wanted: &[MarkRule],
    tables: fn(u32) -> bool,
) -> netlink::Result<usize> {
    let found = mark_rules(handle, tables)?;
    let missing = wanted.iter().filter(|rule| !found.contains(rule));
    let stale = found.iter().filter(|rule| !wanted.contains(rule));
    // If a rule's priority changes, add the new rule before deleting the old one.
    let requests: Vec<_> = missing
        .map(MarkRule::create)
        .chain(stale.map(MarkRule::delete))
        .collect();
    let count = requests.len();
    handle.execute(requests)?;
    Ok(count)
}

/// Finds the rule and route that capture all packets to `network` before any of `rules` selects the
/// main table. Returns `None` if the packets reach the main table. `rules` must be sorted by
/// priority.
pub fn diversion(
    handle: &mut Handle,
    rules: &[DestinationRule],
    network: IpNetwork,
) -> netlink::Result<Option<Diversion>> {
    let covers = |outer| node_api::contains(outer, network);
    // The local table's rule precedes the main table on every host, but only matches the host's own
    // addresses.
    let matching = rules
        .iter()
        .filter(|rule| covers(rule.destination) && rule.table != LOCAL_TABLE);
    for rule in matching.take_while(|rule| rule.table != MAIN_TABLE) {
        let routes = match handle.routes(RouteFilter::table(rule.table)) {
            // A table exists only while it has routes.
            Err(error) if error.is_not_found() => continue,
            routes => routes?,
        };
        let best = routes
            .into_iter()
            .filter(|route| covers(route.dst))
            .max_by_key(|route| route.dst.prefix());
        // `suppress_prefixlength` makes the kernel ignore a short route and continue with the next
        // rule.
        let is_suppressed = |route: &Route| {
            rule.suppressed_prefix
                .is_some_and(|length| u32::from(route.dst.prefix()) <= length)
        };
        if let Some(route) = best.filter(|route| !is_suppressed(route)) {
            return Ok(Some(Diversion { rule: *rule, route }));
        }
    }
    Ok(None)
}

impl Diversion {
    /// The command that sends the diverted part of `range` to the main table.
    pub fn remedy(&self, range: IpNetwork) -> String {
        // All three overlap, so the longest prefix is their intersection.
        let diverted = cmp::max_by_key(self.rule.destination, self.route.dst, IpNetwork::prefix);
        let network = cmp::max_by_key(diverted, range, IpNetwork::prefix);
        let family = if network.is_ipv4() { "" } else { " -6" };
        format!(
            "ip{family} route show table {}; remove that route, or until the next reboot: ip{family} rule add to {network} lookup main priority {}",
            self.rule.table,
            self.rule.priority.saturating_sub(1)
        )
    }
}

impl fmt::Display for Diversion {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(
            f,
            "routing rule {} with the route {} in table {}",
            self.rule.priority, self.route.dst, self.rule.table
        )
    }
}
