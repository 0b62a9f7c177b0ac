//! Lookups in the tables of all nodes.
//!
//! The index copies no names. It maps the hash of a name to the tables that may contain it, with 8 bytes for each such pair.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use crate::record::Record;
use crate::table::Table;

/// A table with what membership says about its node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// Records with addresses outside these CIDRs are refused.
    pub cidrs: Vec<IpNetwork>,
    /// The records of a node that is down are kept, but not found.
    pub is_hidden: bool,
    /// All records that the node publishes.
    pub table: Arc<Table>,
}

impl Entry {
    /// Whether the node may publish this address.
    pub fn owns(&self, address: IpAddr) -> bool {
        self.cidrs.iter().any(|cidr| cidr.contains(address))
    }

    /// The records that are not refused.
    pub fn records(&self) -> impl Iterator<Item = Record<'_>> {
        let records = self.table.records();
        records.filter(|record| self.owns(record.address))
    }
}

/// The tables of all nodes. Names are in lower case and without the domain.
#[derive(Debug, Default)]
pub struct Index {
    /// The position in `entries` for the name of each node.
    slots: BTreeMap<String, u32>,
    entries: Vec<Entry>,
    free_slots: Vec<u32>,
    /// Hash and slot, for each name and for each of its suffixes that begin with a dot.
    keys: BTreeSet<(u32, u32)>,
    hasher: RandomState,
}

impl Index {
    /// The addresses of a name, of both families.
    pub fn addresses(&self, name: &str) -> Vec<IpAddr> {
        let mut addresses = Vec::new();
        for entry in self.candidates(name) {
            let found = entry.table.find(name).map(|record| record.address);
            addresses.extend(found.filter(|address| entry.owns(*address)));
        }
        addresses
    }

    /// The names of an address, the first name of its container first.
    pub fn names(&self, address: IpAddr) -> Vec<String> {
        let entries = self.entries.iter();
        let mut records: Vec<_> = entries
            .filter(|entry| !entry.is_hidden && entry.owns(address))
            .flat_map(|entry| entry.table.records())
            .filter(|record| record.address == address)
            .collect();
        records.sort_by_key(|record| record.origin);
        records
            .iter()
            .map(|record| record.name.to_owned())
            .collect()
    }

    /// Whether another name ends with a dot and this name.
    pub fn has_descendants(&self, name: &str) -> bool {
        let suffix = format!(".{name}");
        let mut records = self.candidates(&suffix).flat_map(Entry::records);
        records.any(|record| record.name.ends_with(&suffix))
    }

    /// All nodes, sorted by name.
    pub fn entries(&self) -> impl Iterator<Item = (&str, &Entry)> {
        let slots = self.slots.iter();
        slots.map(|(node, slot)| (node.as_str(), &self.entries[*slot as usize]))
    }

    /// The entry of a node.
    pub fn get(&self, node: &str) -> Option<&Entry> {
        self.entries.get(*self.slots.get(node)? as usize)
    }

    /// Adds or replaces the entry of a node.
    pub fn insert(&mut self, node: &str, entry: Entry) {
        let slot = *self.slots.entry(node.to_owned()).or_insert_with(|| {
            self.free_slots.pop().unwrap_or_else(|| {
                self.entries.push(Entry::default());
                self.entries.len() as u32 - 1
            })
        });
        self.replace(slot, entry);
    }

    /// Forgets a node.
    pub fn remove(&mut self, node: &str) {
        if let Some(slot) = self.slots.remove(node) {
            self.replace(slot, Entry::default());
            self.free_slots.push(slot);
        }
    }

    fn replace(&mut self, slot: u32, entry: Entry) {
        let old = &self.entries[slot as usize].table;
        if old.hash() != entry.table.hash() {
            let (old, new) = (self.hashes(old), self.hashes(&entry.table));
            for hash in old.difference(&new) {
                self.keys.remove(&(*hash, slot));
            }
            self.keys
                .extend(new.difference(&old).map(|hash| (*hash, slot)));
        }
        self.entries[slot as usize] = entry;
    }

    fn hashes(&self, table: &Table) -> BTreeSet<u32> {
        let keys = table.records().flat_map(|Record { name, .. }| {
            let suffixes = name.match_indices('.').map(|(dot, _)| &name[dot..]);
            suffixes.chain([name])
        });
        keys.map(|key| self.hash(key)).collect()
    }

    fn candidates(&self, key: &str) -> impl Iterator<Item = &Entry> {
        let hash = self.hash(key);
        let keys = self.keys.range((hash, 0)..=(hash, u32::MAX));
        keys.map(|(_, slot)| &self.entries[*slot as usize])
            .filter(|entry| !entry.is_hidden)
    }

    fn hash(&self, key: &str) -> u32 {
        self.hasher.hash_one(key) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Origin::{self, Alias, Container};

    fn address(node: u8) -> IpAddr {
        [10, 32, node, 2].into()
    }

    /// The entry of `node`, whose records have the addresses of the given nodes.
    fn entry(node: u8, records: &[(&str, u8, Origin)]) -> Entry {
        let records = records.iter().map(|&(name, node, origin)| Record {
            name,
            address: address(node),
            origin,
        });
        Entry {
            cidrs: vec![format!("10.32.{node}.0/24").parse().unwrap()],
            is_hidden: false,
            table: Arc::new(Table::new(records).0),
        }
    }

    #[test]
    fn lookups_follow_the_tables() {
        let mut index = Index::default();
        let first = entry(1, &[("web", 1, Container), ("api.prod", 1, Alias)]);
        index.insert("n1", first.clone());
        index.insert("n2", entry(2, &[("web", 2, Container)]));
        assert_eq!(index.addresses("web"), [address(1), address(2)]);
        assert_eq!(index.names(address(1)), ["web", "api.prod"]);
        assert!(index.has_descendants("prod") && !index.has_descendants("api.prod"));
        assert!(index.addresses("prod").is_empty() && index.addresses(".prod").is_empty());

        index.insert(
            "n1",
            Entry {
                is_hidden: true,
                ..first
            },
        );
        assert_eq!(index.addresses("web"), [address(2)]);
        assert!(index.names(address(1)).is_empty() && !index.has_descendants("prod"));
        index.remove("n1");
        index.insert("n2", entry(2, &[]));
        assert!(index.keys.is_empty());
    }

    #[test]
    fn a_node_speaks_only_for_its_own_addresses() {
        let mut index = Index::default();
        index.insert("n1", entry(1, &[("db.prod", 2, Container)]));
        assert!(index.addresses("db.prod").is_empty() && !index.has_descendants("prod"));
        assert!(index.names(address(2)).is_empty());
    }
}
