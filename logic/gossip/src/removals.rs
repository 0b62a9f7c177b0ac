//! The keys of nodes that left the cluster or were removed from it. The set only grows, so all
//! copies converge by taking their union.
//!
//! Tombstones can't serve this purpose: a tombstone covers one name up to one session, and the next
//! node with that name replaces it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::encoding::encoded_hash;
use crate::record::name_hash;
use crate::signature::PublicKey;
use crate::transit::NodeId;

/// Beyond this number, the oldest removal is dropped.
const MAX_REMOVALS: usize = 1024;
/// How many removals fit in a datagram.
pub const REMOVALS_PER_MESSAGE: usize = 16;

/// The end of a node's membership. Removals sort in the order in which they happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Removal {
    /// Higher than the number of any removal that its author knew about.
    pub number: u64,
    pub key: PublicKey,
    /// [`name_hash`] of the node's name.
    pub name: u64,
    /// The slot that was taken away from the node, which may still be using it. `None` if the node
    /// left voluntarily.
    pub slot: Option<u32>,
}

/// All removals that this node knows, with their combined hash.
#[derive(Debug, Default)]
pub struct Removals {
    by_key: BTreeMap<PublicKey, Removal>,
    hash: u64,
}

impl Removal {
    /// The first 64 bits of the SHA-256 hash of the encoded removal. Nodes compare it, so it is
    /// part of the protocol.
    fn hash(&self) -> u64 {
        let hash = encoded_hash(&[], self);
        u64::from_be_bytes(std::array::from_fn(|index| hash[index]))
    }
}

impl Removals {
    pub fn new(stored: &[Removal]) -> Self {
        let mut removals = Self::default();
        removals.merge(stored);
        removals
    }

    /// A hash that is equal on nodes with the same removals, and 0 if there are none.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    pub fn iter(&self) -> impl Iterator<Item = &Removal> {
        self.by_key.values()
    }

    pub fn of(&self, key: PublicKey) -> Option<&Removal> {
        self.by_key.get(&key)
    }

    pub fn of_id(&self, id: NodeId) -> Option<&Removal> {
        self.iter().find(|removal| NodeId::of(removal.key) == id)
    }

    pub fn contains(&self, key: PublicKey) -> bool {
        self.by_key.contains_key(&key)
    }

    /// Creates a removal that sorts after all known removals.
    pub fn next(&self, key: PublicKey, name: &str, slot: Option<u32>) -> Removal {
        let last = self.iter().map(|removal| removal.number).max();
        Removal {
            number: last.unwrap_or(0).saturating_add(1),
            key,
            name: name_hash(name),
            slot,
        }
    }

    /// Adds removals and returns whether the set changed. If a key has two removals, the earlier
    /// one wins.
    pub fn merge(&mut self, removals: &[Removal]) -> bool {
        let before = self.hash;
        for removal in removals {
            if !removal.key.is_known() {
                continue;
            }
            let known = self.by_key.entry(removal.key).or_insert(*removal);
            *known = (*known).min(*removal);
        }
        while self.by_key.len() > MAX_REMOVALS
            && let Some(oldest) = self.iter().min().copied()
        {
            self.by_key.remove(&oldest.key);
        }
        self.hash = self.iter().fold(0, |hash, removal| hash ^ removal.hash());
        self.hash != before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn removal(number: u64, node: usize) -> Removal {
        Removal {
            number,
            key: format!("{:064x}", node + 1).parse().unwrap(),
            name: u64::MAX,
            slot: Some(u32::MAX),
        }
    }

    #[test]
    fn copies_converge_in_any_order_and_are_bounded() {
        let mut all: Vec<Removal> = (0..MAX_REMOVALS + 5)
            .map(|node| removal(node as u64, node))
            .collect();
        all.push(removal(9999, 100));
        let forwards = Removals::new(&all);
        let mut backwards = Removals::default();
        for part in all.rchunks(100) {
            backwards.merge(part);
        }
        assert_eq!(forwards.hash(), backwards.hash());
        assert_eq!(forwards.iter().count(), MAX_REMOVALS);
        assert_eq!(forwards.of(all[100].key), Some(&all[100]));
        assert!(!backwards.merge(&all[..5]));
    }
}
