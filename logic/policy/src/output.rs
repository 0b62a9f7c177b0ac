//! The current rule set together with what has changed since the last [`Changes`].

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;

use crate::changes::{Changes, ElementChanges, EntryChanges};
use crate::direction::Direction;
use crate::elements::{Element, Elements, Operation};
use crate::names::{ChainName, SetBase, SetName};
use crate::rules::{Chain, RuleSet};

/// The maps contain what was changed at least once, with its state at the last [`Changes`].
#[derive(Debug, Default)]
pub struct Output {
    rules: RuleSet,
    sets: BTreeMap<SetName, SetBefore>,
    chains: BTreeMap<ChainName, Option<Chain>>,
    /// Addresses that were added or removed, but not both.
    known: BTreeSet<IpAddr>,
    ingress: BTreeMap<IpAddr, Option<ChainName>>,
    egress: BTreeMap<IpAddr, Option<ChainName>>,
}

/// State of a set at the last [`Changes`].
#[derive(Debug)]
enum SetBefore {
    Absent,
    /// These elements were added or removed since then, but not both.
    Except(Elements),
    /// The set was removed since then, and perhaps added again.
    Content(Elements),
}

impl Output {
    pub fn rules(&self) -> &RuleSet {
        &self.rules
    }

    pub fn add_set(&mut self, name: SetName, elements: Elements) {
        self.sets.entry(name.clone()).or_insert(SetBefore::Absent);
        self.rules.sets.insert(name, elements);
    }

    pub fn remove_set(&mut self, name: &SetName) {
        let Some(content) = self.rules.sets.remove(name) else {
            return;
        };
        let before = match self.sets.remove(name) {
            Some(SetBefore::Absent) => return,
            Some(SetBefore::Except(changed)) => {
                content.combine(Operation::SymmetricDifference, &changed)
            }
            Some(SetBefore::Content(before)) => before,
            None => content,
        };
        self.sets.insert(name.clone(), SetBefore::Content(before));
    }

    /// Adds an element to the set for its family, or removes it.
    pub fn set_element(&mut self, base: &SetBase, element: Element, is_present: bool) {
        let Some(name) = base.for_address(element.address()) else {
            return;
        };
        let Some(elements) = self.rules.sets.get_mut(name) else {
            return;
        };
        if !elements.set(base.number, element, is_present) {
            return;
        }
        if let Some(before) = self.sets.get_mut(name) {
            if let SetBefore::Except(changed) = before
                && !changed.set(base.number, element, true)
            {
                changed.set(base.number, element, false);
            }
        } else {
            let mut changed = elements.emptied();
            changed.set(base.number, element, true);
            self.sets.insert(name.clone(), SetBefore::Except(changed));
        }
    }

    /// Removes the elements of a selector from the sets that it shares with others.
    pub fn remove_elements(&mut self, base: &SetBase) {
        let Some(number) = base.number else { return };
        let sets = [&base.ipv4, &base.ipv6].into_iter().flatten();
        let sets = sets.filter_map(|name| self.rules.sets.get(name));
        let elements: Vec<_> = sets.flat_map(|set| set.of_selector(number)).collect();
        for element in elements {
            self.set_element(base, element, false);
        }
    }

    pub fn set_chain(&mut self, name: &ChainName, chain: Option<Chain>) {
        let before = match chain {
            Some(chain) => self.rules.chains.insert(name.clone(), chain),
            None => self.rules.chains.remove(name),
        };
        self.chains.entry(name.clone()).or_insert(before);
    }

    pub fn set_known(&mut self, address: IpAddr, is_known: bool) {
        let is_changed = if is_known {
            self.rules.known.insert(address)
        } else {
            self.rules.known.remove(&address)
        };
        if is_changed && !self.known.remove(&address) {
            self.known.insert(address);
        }
    }

    /// Sets the chain for an address. Returns the previous one.
    pub fn set_entry(
        &mut self,
        direction: Direction,
        address: IpAddr,
        chain: Option<ChainName>,
    ) -> Option<ChainName> {
        let (entries, changed) = match direction {
            Direction::Ingress => (&mut self.rules.ingress, &mut self.ingress),
            Direction::Egress => (&mut self.rules.egress, &mut self.egress),
        };
        let is_same = entries.get(&address) == chain.as_ref();
        let before = match chain {
            Some(chain) => entries.insert(address, chain),
            None => entries.remove(&address),
        };
        if !is_same {
            changed.entry(address).or_insert_with(|| before.clone());
        }
        before
    }

    pub fn take_changes(&mut self) -> Changes {
        let mut changes = Changes {
            ingress: entry_changes(mem::take(&mut self.ingress), &self.rules.ingress),
            egress: entry_changes(mem::take(&mut self.egress), &self.rules.egress),
            ..Changes::default()
        };
        let known = mem::take(&mut self.known).into_iter();
        (changes.added_known, changes.removed_known) =
            known.partition(|address| self.rules.known.contains(address));
        for (name, before) in mem::take(&mut self.chains) {
            match (before, self.rules.chains.get(&name)) {
                (None, Some(_)) => _ = changes.added_chains.insert(name),
                (Some(_), None) => _ = changes.removed_chains.insert(name),
                (Some(before), Some(now)) if before != *now => {
                    changes.replaced_chains.insert(name);
                }
                _ => {}
            }
        }
        for (name, before) in mem::take(&mut self.sets) {
            let elements = match (before, self.rules.sets.get(&name)) {
                (SetBefore::Content(_), None) => {
                    changes.removed_sets.insert(name);
                    continue;
                }
                (_, None) => continue,
                (SetBefore::Absent, Some(_)) => {
                    changes.added_sets.insert(name);
                    continue;
                }
                (SetBefore::Except(changed), Some(now)) => ElementChanges {
                    added: changed.combine(Operation::Intersection, now),
                    removed: changed.combine(Operation::Difference, now),
                },
                (SetBefore::Content(before), Some(now)) => ElementChanges {
                    added: now.combine(Operation::Difference, &before),
                    removed: before.combine(Operation::Difference, now),
                },
            };
            if !elements.added.is_empty() || !elements.removed.is_empty() {
                changes.elements.insert(name, elements);
            }
        }
        changes
    }
}

fn entry_changes(
    changed: BTreeMap<IpAddr, Option<ChainName>>,
    entries: &BTreeMap<IpAddr, ChainName>,
) -> EntryChanges {
    let mut changes = EntryChanges::default();
    for (address, before) in changed {
        let now = entries.get(&address);
        if now == before.as_ref() {
            continue;
        }
        changes.added.extend(now.map(|now| (address, now.clone())));
        changes
            .removed
            .extend(before.map(|before| (address, before)));
    }
    changes
}
