//! Lookups in the tables of all nodes.
//!
//! The index doesn't copy any names. It maps a name's hash to the tables that may contain the name,
//! at 8 bytes per pair, so that a lookup only searches those tables. Tables are identified by their
//! *position* in a vector, which is stable until the node is removed.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use crate::record::Record;
use crate::table::Table;

/// A node's table, along with membership information about the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeTable {
    /// Records with addresses outside these CIDRs are refused.
    pub cidrs: Vec<IpNetwork>,
    /// Set while the node is down. Its records are kept, but lookups skip them.
    pub is_hidden: bool,
    /// All records that the node publishes.
    pub table: Arc<Table>,
}

impl NodeTable {
    /// Whether the node may publish this address.
    pub fn owns(&self, address: IpAddr) -> bool {
        self.cidrs.iter().any(|cidr| cidr.contains(address))
    }

    /// The records whose addresses are within the node's CIDRs.
    pub fn records(&self) -> impl Iterator<Item = Record<'_>> {
        let records = self.table.records();
        records.filter(|record| self.owns(record.address))
    }
}

/// The tables of all nodes. Names are in lower case and without the domain.
#[derive(Debug, Default)]
pub struct Index {
    /// Maps each node name to its position in `entries`.
    positions: BTreeMap<String, u32>,
    entries: Vec<NodeTable>,
    free_positions: Vec<u32>,
    /// (hash, table position) pairs: one for each name in a table, and one for each of its suffixes
    /// that starts with a dot.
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

    /// An address's names, sorted by `Origin`: the container's name, then aliases, then manual
    /// names.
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

    /// Whether any name is a subdomain of this one.
    pub fn has_descendants(&self, name: &str) -> bool {
        let suffix = format!(".{name}");
        let mut records = self.candidates(&suffix).flat_map(NodeTable::records);
        records.any(|record| record.name.ends_with(&suffix))
    }

    /// All nodes, sorted by name.
    pub fn entries(&self) -> impl Iterator<Item = (&str, &NodeTable)> {
        let positions = self.positions.iter();
        positions.map(|(node, position)| (node.as_str(), &self.entries[*position as usize]))
    }

    pub fn get(&self, node: &str) -> Option<&NodeTable> {
        self.entries.get(*self.positions.get(node)? as usize)
    }

    /// Adds or replaces the entry of a node.
    pub fn insert(&mut self, node: &str, entry: NodeTable) {
        let position = match self.positions.get(node) {
            Some(position) => *position,
            None => {
                let position = self.allocate_position();
                self.positions.insert(node.to_owned(), position);
                position
            }
        };
        self.replace(position, entry);
    }

    /// Returns the position of an empty entry, reusing a removed node's position if possible.
    fn allocate_position(&mut self) -> u32 {
        if let Some(position) = self.free_positions.pop() {
            return position;
        }
        self.entries.push(NodeTable::default());
        self.entries.len() as u32 - 1
    }

    pub fn remove(&mut self, node: &str) {
        if let Some(position) = self.positions.remove(node) {
            self.replace(position, NodeTable::default());
            self.free_positions.push(position);
        }
    }

    /// Replaces the entry at a position, and updates the keys that differ between the two tables.
    fn replace(&mut self, position: u32, entry: NodeTable) {
        let old = Arc::clone(&self.entries[position as usize].table);
        let new = &entry.table;
        if old.hash() != new.hash() {
            let mut removed = BTreeSet::from_iter(self.hashes(old.records_missing_in(new)));
            if !removed.is_empty() {
                // Keep any hash that a remaining record still needs. That record may have the same
                // name or suffix as a removed record, or a colliding hash.
                for hash in self.hashes(new.records()) {
                    removed.remove(&hash);
                }
            }
            let added = Vec::from_iter(self.hashes(new.records_missing_in(&old)));
            for hash in removed {
                self.keys.remove(&(hash, position));
            }
            self.keys
                .extend(added.into_iter().map(|hash| (hash, position)));
        }
        self.entries[position as usize] = entry;
    }

    /// Hashes each record's name, and each suffix of the name that begins with a dot.
    fn hashes<'a>(&self, records: impl Iterator<Item = Record<'a>>) -> impl Iterator<Item = u32> {
        let keys = records.flat_map(|Record { name, .. }| {
            let suffixes = name.match_indices('.').map(|(dot, _)| &name[dot..]);
            suffixes.chain([name])
        });
        keys.map(|key| self.hash(key))
    }

    /// Whether the name is in the hidden table of a node that is down or silent.
    pub fn is_hidden(&self, name: &str) -> bool {
        let mut hidden = self.all_candidates(name).filter(|entry| entry.is_hidden);
        hidden.any(|entry| entry.table.find(name).any(|it| entry.owns(it.address)))
    }

    fn candidates(&self, key: &str) -> impl Iterator<Item = &NodeTable> {
        self.all_candidates(key).filter(|entry| !entry.is_hidden)
    }

    /// The tables that may contain a name or suffix, including hidden tables. Hashes can collide,
    /// so the caller still has to search each table.
    fn all_candidates(&self, key: &str) -> impl Iterator<Item = &NodeTable> {
        let hash = self.hash(key);
        let keys = self.keys.range((hash, 0)..=(hash, u32::MAX));
        keys.map(|(_, position)| &self.entries[*position as usize])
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
    fn entry(node: u8, records: &[(&str, u8, Origin)]) -> NodeTable {
        let records = records.iter().map(|&(name, node, origin)| Record {
            name,
            address: address(node),
            origin,
        });
        NodeTable {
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
            NodeTable {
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
    fn records_outside_a_nodes_own_subnets_are_ignored() {
        let mut index = Index::default();
        index.insert("n1", entry(1, &[("db.prod", 2, Container)]));
        assert!(index.addresses("db.prod").is_empty() && !index.has_descendants("prod"));
        assert!(index.names(address(2)).is_empty());
    }
}
