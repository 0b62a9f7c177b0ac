//! Detects whether any of a pod's rules are missing, for CHECK and for repairs.

use std::net::IpAddr;

use cni::{Call, Result};
use netlink::nft::{Handle, Table};

use super::{FORWARD, HOST_PORT_CHAIN, POD_CHAIN, by_table, is_jump, owned_rules, reaches};
use crate::shared::error::kernel;
use crate::shared::interface::check::check_failed;
use crate::shared::rules;

/// How many rules of each kind an attachment has in one table. Rules don't count if FORWARD doesn't
/// jump to their chain.
#[derive(Debug, Default)]
struct RuleCounts {
    admin_jumps: usize,
    accepts: usize,
    host_ports: usize,
}

/// Checks that each FORWARD chain that can drop packets jumps to the pod's rules.
///
/// # Errors
/// Code 999 if rules are missing.
pub fn check(nft: &mut Handle, call: &Call, addresses: &[IpAddr]) -> Result<()> {
    for (table, ips) in by_table(addresses) {
        if ips.is_empty() || accepts_all(nft, table).map_err(kernel)? {
            continue;
        }
        let found = RuleCounts::read(nft, table, call).map_err(kernel)?;
        let expected = RuleCounts::for_addresses(ips.len());
        if let Some(chain) = found.incomplete_chain(&expected) {
            return Err(check_failed(format!(
                "the host's FORWARD chain does not accept the pod's packets: chain {chain} lacks rules of the pod, or FORWARD does not jump to it"
            )));
        }
    }
    Ok(())
}

/// Whether the pod has all rules that ADD would write.
pub fn is_complete(nft: &mut Handle, call: &Call, addresses: &[IpAddr]) -> Result<bool> {
    for (table, ips) in by_table(addresses) {
        let found = RuleCounts::read(nft, table, call).map_err(kernel)?;
        let expected = RuleCounts::for_addresses(ips.len());
        if found.incomplete_chain(&expected).is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether the FORWARD chain is missing or cannot drop anything. In either case, the pod's traffic
/// passes even without our rules.
fn accepts_all(nft: &mut Handle, table: Table) -> netlink::Result<bool> {
    let Some(forward) = nft.chain(table, FORWARD)? else {
        return Ok(true);
    };
    Ok(!forward.drops && nft.rule_handles(table, FORWARD)?.iter().all(is_jump))
}

impl RuleCounts {
    fn for_addresses(count: usize) -> Self {
        Self {
            admin_jumps: 2 * count,
            accepts: 2 * count,
            host_ports: count,
        }
    }

    fn read(nft: &mut Handle, table: Table, call: &Call) -> netlink::Result<Self> {
        let owner = rules::owner_comment(call);
        let forward = nft.rule_handles(table, FORWARD)?;
        let mut counts = Self::default();
        if reaches(&forward, HOST_PORT_CHAIN) {
            counts.host_ports = owned_rules(nft, table, HOST_PORT_CHAIN, &owner)?.len();
        }
        if !reaches(&forward, POD_CHAIN) {
            return Ok(counts);
        }
        for rule in owned_rules(nft, table, POD_CHAIN, &owner)? {
            counts.admin_jumps += usize::from(rule.jump.is_some());
            counts.accepts += usize::from(rule.accepts);
        }
        Ok(counts)
    }

    fn incomplete_chain(&self, expected: &Self) -> Option<&'static str> {
        if self.admin_jumps < expected.admin_jumps || self.accepts < expected.accepts {
            Some(POD_CHAIN)
        } else if self.host_ports < expected.host_ports {
            Some(HOST_PORT_CHAIN)
        } else {
            None
        }
    }
}
