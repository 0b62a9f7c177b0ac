//! The desired content of one of the plugins' tables, and the transaction that restores it.
//!
//! Each feature adds its attachments' objects to a [`Contents`], using the same functions as its
//! ADD. An attachment has no record while its ADD is still running, or if the ADD could not save
//! one. We call the elements of such an attachment *undescribed*, and keep them as long as the
//! attachment exists.

use std::collections::{HashMap, HashSet};

use netlink::nft::{Element, Expr, Fingerprint, Handle, Key, Table, Transaction};

/// An element's set name and key.
type Place = (String, Key);

/// An element that the table should have.
#[derive(Debug)]
struct WantedElement {
    element: Element,
    note: Option<Vec<u8>>,
}

/// A table's desired and actual content.
#[derive(Debug)]
pub struct Contents {
    table: Table,
    /// A transaction that would create the desired sets, chains and rules from scratch.
    definitions: Transaction,
    /// The names for which [`Self::define`] has been called.
    defined: HashSet<String>,
    wanted: HashMap<Place, WantedElement>,
    /// The sets, chains and rules that the table has.
    existing: Fingerprint,
    /// Existing elements whose attachment still exists, or that don't belong to any attachment.
    valid: HashMap<Place, Element>,
    /// Existing elements whose attachment is gone.
    stale: Vec<Place>,
}

impl Contents {
    /// Reads the table's actual content; the desired content starts out empty. `exists` reports
    /// whether the attachment with a given label exists.
    pub fn read(
        nft: &mut Handle,
        table: Table,
        exists: impl Fn(&str) -> bool,
    ) -> netlink::Result<Self> {
        let existing = nft.definitions(table)?;
        let mut valid = HashMap::new();
        let mut stale = Vec::new();
        // Skip dynamic sets: rules populate them, so their elements have no owner and need no
        // repair.
        for set in existing
            .set_names()
            .filter(|set| !existing.is_dynamic_set(set))
        {
            for element in nft.elements(table, set)? {
                let place = (set.to_owned(), element.key.clone());
                if element.comment.as_deref().is_none_or(&exists) {
                    valid.insert(place, element);
                } else {
                    stale.push(place);
                }
            }
        }
        Ok(Self {
            table,
            definitions: Transaction::new(table),
            defined: HashSet::new(),
            wanted: HashMap::new(),
            existing,
            valid,
            stale,
        })
    }

    /// The table being described. Features use this to skip tables in which they have no rules.
    pub fn table(&self) -> Table {
        self.table
    }

    /// Adds the objects that `create` creates, unless `name` has already been defined.
    pub fn define(&mut self, name: &str, create: impl FnOnce(&mut Transaction)) {
        let is_new = self.defined.insert(name.to_owned());
        if is_new {
            create(&mut self.definitions);
        }
    }

    /// Adds a regular chain with these rules, unless it has already been defined.
    pub fn define_chain(&mut self, name: &str, rules: &[Expr]) {
        self.define(name, |transaction| {
            transaction.add_chain_with_rules(name, None, rules.to_vec());
        });
    }

    /// Adds a desired element. If one with the same key was already added, the first one wins.
    pub fn want(&mut self, set: &str, element: Element, note: Option<&[u8]>) {
        let place = (set.to_owned(), element.key.clone());
        self.wanted.entry(place).or_insert(WantedElement {
            element,
            note: note.map(<[u8]>::to_vec),
        });
    }

    /// The label of the attachment that holds a key, or that will hold it after the repair.
    pub fn holder(&self, set: &str, key: &Key) -> Option<&str> {
        let place = (set.to_owned(), key.clone());
        let wanted = self.wanted.get(&place).map(|wanted| &wanted.element);
        wanted
            .or_else(|| self.valid.get(&place))?
            .comment
            .as_deref()
    }

    /// Whether the table contains an element that belongs to a live attachment but that no feature
    /// has described.
    fn has_undescribed_elements(&self) -> bool {
        self.valid
            .iter()
            .any(|(place, element)| element.comment.is_some() && !self.wanted.contains_key(place))
    }

    /// Whether the table has the wanted definitions and elements, and no stale element.
    fn is_correct(&self, has_undescribed: bool) -> bool {
        let has_definitions = if self.definitions.is_empty() {
            // Nothing is wanted, so the table should be missing, unless undescribed attachments use
            // it.
            has_undescribed || self.existing == Fingerprint::default()
        } else {
            self.existing
                .has_definitions_of(&self.definitions.fingerprint())
        };
        let is_present = |(place, wanted): (&Place, &WantedElement)| {
            self.valid.get(place) == Some(&wanted.element)
        };
        has_definitions && self.stale.is_empty() && self.wanted.iter().all(is_present)
    }

    /// Builds the transaction that brings the table to its desired state. The transaction stays
    /// empty if nothing needs to change.
    ///
    /// Normally the table is replaced. If that would lose undescribed elements, it is updated in
    /// place.
    pub fn restore(mut self, transaction: &mut Transaction) {
        let has_undescribed = self.has_undescribed_elements();
        if self.is_correct(has_undescribed) {
            return;
        }
        if !has_undescribed {
            // Recreating the table also discards anything that other programs added. Add it first,
            // because deleting a missing table would fail.
            transaction.add_table();
            transaction.delete_table();
            self.existing = Fingerprint::default();
            self.valid.clear();
            self.stale.clear();
        }
        transaction.redefine(&self.definitions, &self.existing);
        for (set, key) in self.stale {
            transaction.delete_elements(&set, &[key.into()]);
        }
        for (place, WantedElement { element, note }) in self.wanted {
            let (set, key) = &place;
            match self.valid.get(&place) {
                Some(existing) if *existing == element => continue,
                Some(_) => transaction.delete_elements(set, &[key.clone().into()]),
                None => {}
            }
            transaction.add_element_with_note(set, &element, note.as_deref());
        }
    }
}
