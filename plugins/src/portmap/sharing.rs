//! Lets pods share a host port if their conditions are disjoint, such as `-i eth0` and `-i eth1`.
//!
//! A map has only one target per port, so only the first pod holds the port. The others are
//! *guests*: their elements are on standby, and rules in a separate chain translate their packets.
//! We can't read a pod's conditions back from the kernel, so they come from its ADD record.

use std::collections::{BTreeSet, HashMap};

use cni::{Error, Result, identity};
use netlink::nft::{Expr, Handle, Hook, Op, RuleHandle, Transaction};

use super::plan::{HostPort, Plan};
use super::table;
use crate::shared::lock::Lock;
use crate::shared::records::{AddRecord, RulePlugin};
use crate::shared::shared_table::TABLE;

/// The chain with the guests' rules, each with its owner as the comment. If it exists, so do the
/// base chains.
pub const GUESTS: &str = "portmap-guests";
const PREROUTING: &str = "portmap-guests-prerouting";
const OUTPUT: &str = "portmap-guests-output";

const LOCK_FILE: &str = "port-conditions.lock";

/// Keeps two concurrent calls from becoming guests with overlapping conditions.
///
/// # Errors
/// Same as [`Lock::exclusive`].
pub fn lock(plan: &Plan) -> Result<Option<Lock>> {
    let mut policies = plan.policies.iter();
    if policies.any(|policy| policy.conditions.is_some()) {
        Lock::exclusive(LOCK_FILE).map(Some)
    } else {
        Ok(None)
    }
}

/// The plans of other attachments, which are read on demand.
#[derive(Debug, Default)]
pub struct PlanCache(HashMap<String, Option<Plan>>);

impl PlanCache {
    /// Whether no packet for `entry` can meet the conditions of both `plan` and the attachment
    /// `owner`.
    pub fn is_disjoint(&mut self, owner: &str, plan: &Plan, entry: &HostPort) -> bool {
        let Some(own) = plan.conditions(entry) else {
            return false;
        };
        let other = self.plan(owner).and_then(|other| other.conditions(entry));
        other.is_some_and(|other| own.is_disjoint_from(other))
    }

    /// Fails with code 7 if `guest` would receive some of the plan's packets. A port can have
    /// guests even though its key is free, because the holder may have left.
    pub fn reject_overlap(&mut self, guest: &str, plan: &Plan) -> Result<()> {
        for entry in &plan.entries {
            let has_port = self.plan(guest).is_some_and(|other| {
                let mut entries = other.entries.iter();
                entries.any(|other| other.active == entry.active)
            });
            if has_port && !self.is_disjoint(guest, plan, entry) {
                return Err(port_in_use(entry, guest));
            }
        }
        Ok(())
    }

    /// Returns `owner`'s plan, or `None` if it has no valid record.
    fn plan(&mut self, owner: &str) -> Option<&Plan> {
        let read = || {
            let record = AddRecord {
                owner: owner.to_owned(),
                kind: RulePlugin::Portmap,
            };
            let call = record.read().ok()??;
            Plan::of(&call, call.conf.prev_result.as_ref()?).ok()?
        };
        self.0.entry(owner.to_owned()).or_insert_with(read).as_ref()
    }
}

/// The error for a host port that is already used by the attachment labelled `owner`.
pub fn port_in_use(entry: &HostPort, owner: &str) -> Error {
    let owner = match identity::parse_label(owner) {
        Some((network, attachment)) => {
            format!("container {} on network {network}", attachment.container_id)
        }
        None => owner.to_owned(),
    };
    Error::invalid_config(format!(
        "host port {} is in use by {owner}: use another hostPort, or delete that container",
        entry.name
    ))
}

/// The labels of all guests.
pub fn guests(nft: &mut Handle) -> netlink::Result<BTreeSet<String>> {
    let rules = rules(nft)?.into_iter();
    Ok(rules.filter_map(|rule| rule.comment).collect())
}

/// Deletes the rules of the guests whose label satisfies `is_owned`.
pub fn remove(
    nft: &mut Handle,
    transaction: &mut Transaction,
    is_owned: impl Fn(&str) -> bool,
) -> netlink::Result<()> {
    for rule in rules(nft)? {
        if rule.comment.as_deref().is_some_and(&is_owned) {
            transaction.delete_rule(GUESTS, rule.handle);
        }
    }
    Ok(())
}

fn rules(nft: &mut Handle) -> netlink::Result<Vec<RuleHandle>> {
    // Look up the chain first: unlike a dump, this query can't be interrupted by a concurrent
    // transaction.
    if nft.chain(TABLE, GUESTS)?.is_none() {
        return Ok(Vec::new());
    }
    nft.rule_handles(TABLE, GUESTS)
}

/// Creates the guest chains. They run after the holders' chains, so a mapping for a specific host
/// address still beats a guest's mapping for all addresses.
pub fn create(transaction: &mut Transaction) {
    let bases = [
        (
            PREROUTING,
            Hook::DNAT_PREROUTING,
            table::skip_incoming_loopback(),
        ),
        (OUTPUT, Hook::DNAT_OUTPUT, table::skip_outgoing_loopback()),
    ];
    transaction.add_regular_chain(GUESTS);
    for (name, hook, skip_loopback) in bases {
        transaction.add_base_chain(name, hook.shifted(2));
        transaction.add_rule(name, skip_loopback, None);
        let jump = Expr::destination_is_local().then(Expr::jump(GUESTS));
        transaction.add_rule(name, jump, None);
    }
}

/// Adds the guest rules for `entries`, the plan's ports that another pod holds.
pub fn add_rules(transaction: &mut Transaction, plan: &Plan, entries: &[&HostPort]) {
    for entry in entries {
        for rule in rules_for(plan, entry).unwrap_or_default() {
            transaction.add_rule(GUESTS, rule, Some(&plan.owner));
        }
    }
}

/// Returns `None` for an entry without conditions, which can never be a guest.
fn rules_for(plan: &Plan, entry: &HostPort) -> Option<Vec<Expr>> {
    let policy = plan.policy(entry.active.maps)?;
    let (host_ip, protocol, port) = entry.active.key.as_service()?;
    let mut is_for_port = Expr::of_family(policy.family);
    if let Some(address) = host_ip {
        is_for_port = is_for_port.then(Expr::destination(address.into(), Op::Equal));
    }
    is_for_port = is_for_port.then(Expr::service_port(protocol, port));
    let mut rules = Vec::new();
    for conditions in policy.conditions.as_ref()?.matches() {
        let is_for_pod = is_for_port.clone().then(conditions);
        if let Some(mark) = &policy.mark_rule {
            rules.push(is_for_pod.clone().then(mark.clone()));
        }
        rules.push(is_for_pod.then(Expr::dnat_to(entry.target.into())));
    }
    Some(rules)
}
