//! The routing rules that send pods' packets for an encrypted peer's underlay address through the
//! tunnel. The firewall marks these packets, and the plan has a route to each address in
//! [`NODE_TABLE`].
//!
//! That table has no other routes, so if another program uses the same mark, its packets fall
//! through to the next rule.

use base::IpFamily;
use itertools::Itertools;
use netlink::{Handle, MarkRule};
use node_api::config::Config;
use node_api::names::{NODE_MARK, NODE_TABLE, PROTOCOL};
use node_host::routing_rules;

/// Writes the rules if the node has tunnels. Returns the number of changes.
pub fn write_rules(handle: &mut Handle, config: &Config) -> netlink::Result<usize> {
    if !config.has_tunnels() {
        return Ok(0);
    }
    let priority = routing_rules::early_priority(handle)?;
    let has_ipv6 = std::fs::exists("/proc/sys/net/ipv6").unwrap_or(true);
    let families = IpFamily::ALL
        .into_iter()
        .filter(|family| *family == IpFamily::Ipv4 || has_ipv6);
    // Reverse path filters and `ip route get` look up routes with `lo` as the input interface, like
    // the host's own packets. That rule requires the whole mark to match, so that the host's
    // packets keep their route.
    let inputs = [(config.bridge.as_str(), NODE_MARK), ("lo", u32::MAX)];
    let wanted = families
        .cartesian_product(inputs)
        .map(|(family, (input, mask))| MarkRule {
            family,
            input: input.to_owned(),
            mark: NODE_MARK,
            mask,
            table: NODE_TABLE,
            priority,
            protocol: PROTOCOL,
        });
    routing_rules::replace_mark_rules(handle, &wanted.collect_vec(), is_node_table)
}

/// Returns whether there were any rules.
pub fn delete_rules(handle: &mut Handle) -> netlink::Result<bool> {
    Ok(routing_rules::replace_mark_rules(handle, &[], is_node_table)? > 0)
}

fn is_node_table(table: u32) -> bool {
    table == NODE_TABLE
}
