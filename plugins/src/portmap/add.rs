//! Adds the host ports of an attachment to the table.

use std::collections::{BTreeMap, HashSet};

use cni::{Call, Code, Error, Result, identity};
use netlink::nft::{Element, Expr, Handle, Key, Transaction, Value};

use super::early::EarlyPorts;
use super::plan::{HostPort, Plan};
use super::remove::remove_owned;
use super::sharing::{self, PlanCache};
use super::table::{self, Location, MASQUERADE, PREROUTING};
use super::{early, ipvs, localhost};
use crate::shared::error::kernel;
use crate::shared::shared_table::TABLE;
use crate::shared::{records, rules};

/// How many times ADD tries to replace the mappings left by an earlier ADD of the same attachment.
const MAX_REPLACEMENTS: usize = 20;

/// Writes the plan, creating the table and fixed chains if necessary and replacing the mappings
/// from any earlier ADD of this attachment. A host port held by another network of the same
/// container is added on standby. If `localhost_link` is given, its [`localhost::guard`] is added
/// too.
///
/// # Errors
/// Code 7 if another container has one of the host ports; code 11 if other calls for the same
/// attachment interfere.
pub fn add(call: &Call, plan: &Plan, localhost_link: Option<&str>) -> Result<()> {
    let mut nft = rules::open()?;
    let _lock = sharing::lock(plan)?;
    reject_ports_of_guests(&mut nft, plan)?;
    let mut displaced = Displaced::default();
    for _ in 0..MAX_REPLACEMENTS {
        let added = nft.commit_with_retry(TABLE, |nft, transaction| {
            fill(nft, transaction, plan, localhost_link, &displaced)
        });
        match added {
            Ok(FillOutcome::Added) => {
                ipvs::exempt_after_add(&mut nft);
                return Ok(());
            }
            Ok(FillOutcome::Exists) => {}
            // A host port is taken. The holder may be a container that is gone, another network of
            // this container, an earlier ADD of this attachment, or another container. In the last
            // case `find_displaced` fails unless their conditions are disjoint.
            Err(error) if error.is_already_exists() => {
                remove_unknown_holders(&mut nft, plan)?;
                displaced = find_displaced(&mut nft, plan)?;
            }
            Err(error) => return Err(kernel(error)),
        }
        // Before retrying, remove anything left by an earlier ADD of this attachment.
        remove_owned(&mut nft, |label| label == plan.owner)?;
    }
    Err(Error::new(
        Code::TryAgainLater,
        format!(
            "another call changes the host ports of container {} at the same time: try again",
            call.attachment.container_id
        ),
    ))
}

/// The entries of a plan whose host port another attachment holds.
#[derive(Debug, Default)]
pub struct Displaced<'a> {
    pub standby: Vec<&'a HostPort>,
    /// The standby entries that still receive packets; see [`sharing`].
    pub guests: Vec<&'a HostPort>,
}

/// Fails with code 7 if another container would get some of the plan's packets as a guest.
fn reject_ports_of_guests(nft: &mut Handle, plan: &Plan) -> Result<()> {
    let mut other_plans = PlanCache::default();
    for guest in sharing::guests(nft).map_err(kernel)? {
        if identity::same_container(&guest, &plan.owner) {
            continue;
        }
        if records::is_known(&guest)? {
            other_plans.reject_overlap(&guest, plan)?;
        } else {
            remove_owned(nft, |label| label == guest)?;
        }
    }
    Ok(())
}

/// Removes the mappings of containers that hold one of the plan's host ports but no longer exist.
/// Either they exited without a DEL, or a saved ruleset brought their mappings back.
fn remove_unknown_holders(nft: &mut Handle, plan: &Plan) -> Result<()> {
    let mut known = HashSet::new();
    for entry in &plan.entries {
        let Some(holder) = holder(nft, entry)? else {
            continue;
        };
        let may_exist =
            holder == plan.owner || known.contains(&holder) || records::is_known(&holder)?;
        if may_exist {
            known.insert(holder);
        } else {
            remove_owned(nft, |label| label == holder)?;
        }
    }
    Ok(())
}

enum FillOutcome {
    Added,
    /// A policy chain from an earlier ADD still exists, so nothing was added to the transaction.
    Exists,
}

/// Adds the plan's objects to the transaction, along with any shared objects that are missing.
fn fill(
    nft: &mut Handle,
    transaction: &mut Transaction,
    plan: &Plan,
    localhost_link: Option<&str>,
    displaced: &Displaced,
) -> netlink::Result<FillOutcome> {
    // If this chain exists, so do all shared objects.
    let is_created = has_shared_chain(nft, transaction, PREROUTING)?;
    if is_created {
        for policy in &plan.policies {
            if nft.chain(TABLE, &policy.chain)?.is_some() {
                return Ok(FillOutcome::Exists);
            }
        }
    } else {
        table::create(transaction);
    }
    let mut is_missing = |transaction: &mut Transaction, chain: &str| -> netlink::Result<bool> {
        Ok(!is_created || !has_shared_chain(nft, transaction, chain)?)
    };
    if plan.early != EarlyPorts::None && is_missing(transaction, table::EARLY_PREROUTING)? {
        early::create(transaction);
    }
    if !displaced.guests.is_empty() && is_missing(transaction, sharing::GUESTS)? {
        sharing::create(transaction);
    }
    if let Some(bit) = plan.mark_bit
        && is_missing(transaction, &table::masquerade_chain(bit))?
    {
        add_masquerade_chain(transaction, bit);
    }
    for policy in &plan.policies {
        transaction.add_chain_with_rules(&policy.chain, None, policy.rules.clone());
    }
    if let Some(link) = localhost_link {
        localhost::guard(nft, link, transaction)?;
    }
    sharing::add_rules(transaction, plan, &displaced.guests);
    let entries: Vec<_> = plan.entries.iter().collect();
    for (set, elements) in elements(plan, &entries, &displaced.standby) {
        transaction.add_elements(set, &elements);
    }
    Ok(FillOutcome::Added)
}

/// Whether the chain `name`, which all pods share, exists. If it is missing, another call might
/// create it concurrently, so this makes the transaction require the current generation.
fn has_shared_chain(
    nft: &mut Handle,
    transaction: &mut Transaction,
    name: &str,
) -> netlink::Result<bool> {
    if nft.chain(TABLE, name)?.is_some() {
        return Ok(true);
    }
    let generation = nft.generation()?;
    let exists = nft.chain(TABLE, name)?.is_some();
    if !exists {
        transaction.require_generation(generation);
    }
    Ok(exists)
}

/// Adds the chain for a mark bit, and the jump to it.
pub fn add_masquerade_chain(transaction: &mut Transaction, bit: u8) {
    let name = table::masquerade_chain(bit);
    transaction.add_chain_with_rules(&name, None, table::masquerade_rules(bit));
    transaction.add_rule(MASQUERADE, Expr::jump(&name), None);
}

/// The elements for these plan entries, grouped by set.
pub fn elements(
    plan: &Plan,
    entries: &[&HostPort],
    standby: &[&HostPort],
) -> BTreeMap<&'static str, Vec<Element>> {
    let mut located: Vec<_> = entries
        .iter()
        .map(|entry| (location(entry, standby), *entry))
        .collect();
    // On standby, mappings of the same port on different host addresses share a key. Keep the
    // first.
    let mut seen = HashSet::new();
    located.retain(|&(location, _)| seen.insert((location.maps.targets, &location.key)));
    let mut by_set: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let mut add = |set: &'static str, key: Key, value: Option<Value>| {
        let comment = Some(plan.owner.clone());
        by_set.entry(set).or_default().push(Element {
            key,
            value,
            comment,
        });
    };
    for (location, entry) in located {
        let Location { maps, key } = location;
        let (address, port) = entry.target;
        add(
            maps.targets,
            key.clone(),
            Some(Value::AddressPort(address, port)),
        );
        if let Some(policy) = plan.policy(maps) {
            add(
                maps.policies,
                key.clone(),
                Some(Value::Jump(policy.chain.clone())),
            );
        }
        if let Some(link) = &entry.hairpin_link {
            add(maps.hairpins, key.with_interface(link), None);
        }
        for set in plan.early.sets(location) {
            add(set, key.clone(), None);
        }
    }
    by_set
}

/// The entry's standby location if it is in `standby`, otherwise its active location.
fn location<'a>(entry: &'a HostPort, standby: &[&HostPort]) -> &'a Location {
    // `standby` refers to entries of the same plan, so they are compared by identity.
    let is_on_standby = standby.iter().any(|other| std::ptr::eq(*other, entry));
    if is_on_standby {
        &entry.standby
    } else {
        &entry.active
    }
}

/// Finds the entries whose host port belongs to another network of the same container, or to an
/// attachment with disjoint conditions.
///
/// # Errors
/// Code 7 if any other container has one of the host ports.
fn find_displaced<'a>(nft: &mut Handle, plan: &'a Plan) -> Result<Displaced<'a>> {
    let mut displaced = Displaced::default();
    let mut other_plans = PlanCache::default();
    for entry in &plan.entries {
        let Some(holder) = holder(nft, entry)?.filter(|holder| *holder != plan.owner) else {
            continue;
        };
        if !displaced.add(plan, entry, &holder, &mut other_plans) {
            return Err(sharing::port_in_use(entry, &holder));
        }
    }
    Ok(displaced)
}

/// The label of the attachment that holds the entry's host port.
pub fn holder(nft: &mut Handle, entry: &HostPort) -> Result<Option<String>> {
    let Location { maps, key } = &entry.active;
    let existing = nft.element(TABLE, maps.targets, key).map_err(kernel)?;
    Ok(existing.and_then(|element| element.comment))
}

impl<'a> Displaced<'a> {
    /// Adds an entry whose host port is held by `holder`. Returns false if the two conflict.
    pub fn add(
        &mut self,
        plan: &Plan,
        entry: &'a HostPort,
        holder: &str,
        other_plans: &mut PlanCache,
    ) -> bool {
        if other_plans.is_disjoint(holder, plan, entry) {
            self.guests.push(entry);
        } else if !identity::same_container(holder, &plan.owner) {
            return false;
        }
        self.standby.push(entry);
        true
    }
}
