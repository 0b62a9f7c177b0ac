//! The policy routing rules for packets from pods to an encrypted peer's underlay address. The
//! firewall marks these packets, and the rules look them up in [`NODE_TABLE`], where each such
//! address has a route through the tunnel.
//!
//! That table has no other routes. If another program uses the same mark, its packets therefore
//! fall through to the next rule.

use base::IpFamily;
use itertools::Itertools;
use netlink::{Handle, MarkRule};
use node_api::config::Config;
use node_api::names::{NODE_MARK, NODE_TABLE, PROTOCOL};
use node_api::tunnels::EncryptionMode;
use node_host::routing_rules;

/// Writes the rules if the node has tunnels. Returns the number of changes.
pub fn write_rules(
    handle: &mut Handle,
    config: &Config,
    mode: EncryptionMode,
) -> netlink::Result<usize> {
    if !mode.has_tunnels() {
        return Ok(0);
    }
    let priority = routing_rules::early_priority(handle)?;
    let has_ipv6 = std::fs::exists("/proc/sys/net/ipv6").unwrap_or(true);
    let families = IpFamily::ALL
        .into_iter()
        .filter(|family| *family == IpFamily::Ipv4 || has_ipv6);
    // Reverse path filters and `ip route get` use `lo` as the input interface, so we need a rule
    // for `lo` too. The host's own packets also count as coming from `lo`. To leave their routing
    // alone, that rule matches the whole mark rather than just our bit.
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

/// Deletes the rules. Returns whether there were any.
pub fn delete_rules(handle: &mut Handle) -> netlink::Result<bool> {
    Ok(routing_rules::replace_mark_rules(handle, &[], is_node_table)? > 0)
}

fn is_node_table(table: u32) -> bool {
    table == NODE_TABLE
}
