//! Reconstructs the host ports of a recorded ADD for [`crate::repair`].

use cni::{Call, Error, Result};
use netlink::nft::Key;

use super::add::{Displaced, add_masquerade_chain, elements};
use super::early::{self, EarlyPorts};
use super::plan::Plan;
use super::sharing::{self, PlanCache};
use super::table::{self, LOCALNET_LINKS, PREROUTING};
use crate::shared::contents::Contents;

/// Adds the attachment's mappings to `contents`. A host port stays with the container that
/// currently holds it.
///
/// # Errors
/// If the configuration is invalid, or if another container took a host port while its mapping was
/// missing. In that case the remaining ports are still added.
pub fn describe(call: &Call, contents: &mut Contents) -> Result<()> {
    let Some(plan) = Plan::of(call, call.require_prev_result()?)? else {
        return Ok(());
    };
    let mut entries = Vec::new();
    let mut displaced = Displaced::default();
    let mut other_plans = PlanCache::default();
    let mut conflict = Ok(());
    for entry in &plan.entries {
        let holder = contents.holder(entry.active.maps.targets, &entry.active.key);
        if let Some(holder) = holder.filter(|holder| *holder != plan.owner) {
            let is_compatible = displaced.add(&plan, entry, holder, &mut other_plans);
            if !is_compatible {
                conflict = Err(Error::invalid_config(format!(
                    "host port {} is in use by {holder}: delete one of the two containers",
                    entry.name
                )));
                continue;
            }
        }
        entries.push(entry);
    }
    // All shared sets and chains are defined together, keyed by this chain's name.
    contents.define(PREROUTING, table::create);
    if plan.early != EarlyPorts::None {
        contents.define(table::EARLY_PREROUTING, early::create);
    }
    if !displaced.guests.is_empty() {
        contents.define(sharing::GUESTS, sharing::create);
        contents.define(
            &format!("{} {}", sharing::GUESTS, plan.owner),
            |transaction| sharing::add_rules(transaction, &plan, &displaced.guests),
        );
    }
    if let Some(bit) = plan.mark_bit {
        contents.define(&table::masquerade_chain(bit), |transaction| {
            add_masquerade_chain(transaction, bit)
        });
    }
    for policy in &plan.policies {
        contents.define_chain(&policy.chain, &policy.rules);
    }
    // `route_localnet` is still enabled, so the link's guard has to be restored.
    if let Some(link) = &plan.localhost_link {
        contents.want(LOCALNET_LINKS, Key::interface(link).into(), None);
    }
    for (set, elements) in elements(&plan, &entries, &displaced.standby) {
        for element in elements {
            contents.want(set, element, None);
        }
    }
    conflict
}
