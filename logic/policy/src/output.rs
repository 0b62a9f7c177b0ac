//! The current rule set together with what has changed since the last [`Changes`].
//!
//! Every change is applied to the rule set immediately. The first change to a set, chain or entry
//! also saves its previous state. [`Output::take_changes`] compares the saved states with the rule
//! set, so anything that was changed and then changed back isn't reported.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;

use crate::changes::{Changes, ElementChanges, EntryChanges};
use crate::direction::Direction;
use crate::elements::{Element, Elements, Operation, Presence};
use crate::names::{ChainName, SetBase, SetName};
use crate::rules::{Chain, RuleSet};

/// The rule set, plus the previous state of everything that was touched since the last [`Changes`].
#[derive(Debug, Default)]
pub struct Output {
    rules: RuleSet,
    sets_before: BTreeMap<SetName, SetBefore>,
    chains_before: BTreeMap<ChainName, Option<Chain>>,
    /// Addresses that were added to or removed from [`RuleSet::known`], but not both.
    toggled_known: BTreeSet<IpAddr>,
    ingress_before: BTreeMap<IpAddr, Option<ChainName>>,
    egress_before: BTreeMap<IpAddr, Option<ChainName>>,
}

/// State of a set at the last [`Changes`].
#[derive(Debug)]
enum SetBefore {
    Absent,
    /// The set had its current content, except for the elements here: each was added or removed
    /// since then, but not both.
    Except(Elements),
    /// The set had this content. It was removed since then, and perhaps added again.
    Content(Elements),
}

impl Output {
    pub fn rules(&self) -> &RuleSet {
        &self.rules
    }

    pub fn add_set(&mut self, name: SetName, elements: Elements) {
        self.sets_before
            .entry(name.clone())
            .or_insert(SetBefore::Absent);
        self.rules.sets.insert(name, elements);
    }

    /// Removes a set, and records the content that it had at the last [`Changes`], because it may
    /// be added again.
    pub fn remove_set(&mut self, name: &SetName) {
        let Some(content) = self.rules.sets.remove(name) else {
            return;
        };
        let before = match self.sets_before.remove(name) {
            // The set was added and removed between two reports.
            Some(SetBefore::Absent) => return,
            Some(SetBefore::Except(changed)) => {
                content.combine(Operation::SymmetricDifference, &changed)
            }
            Some(SetBefore::Content(before)) => before,
            None => content,
        };
        self.sets_before
            .insert(name.clone(), SetBefore::Content(before));
    }

    /// Adds an element to the set for its family, or removes it. Does nothing if the selector has
    /// no set for that family.
    pub fn set_element(&mut self, base: &SetBase, element: Element, presence: Presence) {
        let Some(name) = base.for_address(element.address()) else {
            return;
        };
        let Some(elements) = self.rules.sets.get_mut(name) else {
            return;
        };
        let has_changed = elements.set(base.number, element, presence);
        if !has_changed {
            return;
        }
        match self.sets_before.get_mut(name) {
            Some(SetBefore::Except(changed)) => changed.toggle(base.number, element),
            // These variants describe the entire previous state, so they need no update.
            Some(SetBefore::Absent | SetBefore::Content(_)) => {}
            None => {
                let mut changed = elements.emptied();
                changed.toggle(base.number, element);
                self.sets_before
                    .insert(name.clone(), SetBefore::Except(changed));
            }
        }
    }

    /// Removes the elements of a selector from the sets that it shares with others.
    pub fn remove_elements(&mut self, base: &SetBase) {
        let Some(number) = base.number else { return };
        let elements: Vec<Element> = [&base.ipv4, &base.ipv6]
            .into_iter()
            .flatten()
            .filter_map(|name| self.rules.sets.get(name))
            .flat_map(|set| set.of_selector(number))
            .collect();
        for element in elements {
            self.set_element(base, element, Presence::Absent);
        }
    }

    /// Adds or replaces a chain, or removes it with `None`.
    pub fn set_chain(&mut self, name: &ChainName, chain: Option<Chain>) {
        let before = match chain {
            Some(chain) => self.rules.chains.insert(name.clone(), chain),
            None => self.rules.chains.remove(name),
        };
        self.chains_before.entry(name.clone()).or_insert(before);
    }

    /// Records whether an address belongs to a local pod.
    pub fn set_known(&mut self, address: IpAddr, is_known: bool) {
        let is_changed = if is_known {
            self.rules.known.insert(address)
        } else {
            self.rules.known.remove(&address)
        };
        if !is_changed {
            return;
        }
        // A second change restores the reported state.
        let is_restored = self.toggled_known.remove(&address);
        if !is_restored {
            self.toggled_known.insert(address);
        }
    }

    /// Sets the chain for an address. Returns the previous one.
    pub fn set_entry(
        &mut self,
        direction: Direction,
        address: IpAddr,
        chain: Option<ChainName>,
    ) -> Option<ChainName> {
        let entries = match direction {
            Direction::Ingress => &mut self.rules.ingress,
            Direction::Egress => &mut self.rules.egress,
        };
        let entries_before = match direction {
            Direction::Ingress => &mut self.ingress_before,
            Direction::Egress => &mut self.egress_before,
        };
        let is_same = entries.get(&address) == chain.as_ref();
        let before = match chain {
            Some(chain) => entries.insert(address, chain),
            None => entries.remove(&address),
        };
        if !is_same {
            entries_before
                .entry(address)
                .or_insert_with(|| before.clone());
        }
        before
    }

    /// Returns the difference since the last call, and forgets the previous states.
    pub fn take_changes(&mut self) -> Changes {
        let (added_known, removed_known) = mem::take(&mut self.toggled_known)
            .into_iter()
            .partition(|address| self.rules.known.contains(address));
        let mut changes = Changes {
            added_known,
            removed_known,
            ingress: entry_changes(mem::take(&mut self.ingress_before), &self.rules.ingress),
            egress: entry_changes(mem::take(&mut self.egress_before), &self.rules.egress),
            ..Changes::default()
        };
        self.take_chain_changes(&mut changes);
        self.take_set_changes(&mut changes);
        changes
    }

    fn take_chain_changes(&mut self, changes: &mut Changes) {
        for (name, before) in mem::take(&mut self.chains_before) {
            match (before, self.rules.chains.get(&name)) {
                (None, Some(_)) => {
                    changes.added_chains.insert(name);
                }
                (Some(_), None) => {
                    changes.removed_chains.insert(name);
                }
                (Some(before), Some(now)) if before != *now => {
                    changes.replaced_chains.insert(name);
                }
                _ => {}
            }
        }
    }

    fn take_set_changes(&mut self, changes: &mut Changes) {
        for (name, before) in mem::take(&mut self.sets_before) {
            let Some(now) = self.rules.sets.get(&name) else {
                // `remove_set` leaves a `Content` entry for every set that was previously reported.
                if matches!(before, SetBefore::Content(_)) {
                    changes.removed_sets.insert(name);
                }
                continue;
            };
            let elements = match before {
                SetBefore::Absent => {
                    changes.added_sets.insert(name);
                    continue;
                }
                SetBefore::Except(changed) => ElementChanges {
                    added: changed.combine(Operation::Intersection, now),
                    removed: changed.combine(Operation::Difference, now),
                },
                SetBefore::Content(before) => ElementChanges {
                    added: now.combine(Operation::Difference, &before),
                    removed: before.combine(Operation::Difference, now),
                },
            };
            if !elements.added.is_empty() || !elements.removed.is_empty() {
                changes.elements.insert(name, elements);
            }
        }
    }
}

/// Compares the previous chains of the changed addresses with the current `entries`.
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
        if let Some(now) = now {
            changes.added.insert(address, now.clone());
        }
        if let Some(before) = before {
            changes.removed.insert(address, before);
        }
    }
    changes
}
