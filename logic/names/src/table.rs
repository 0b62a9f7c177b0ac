//! The records of one node. A table is immutable, and has the same bytes in memory, on the wire and
//! on disk.

use std::iter;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::record::{Record, is_valid_name};

/// The maximum size of a table in bytes: about 10,000 records with names of 15 characters.
pub const MAX_TABLE_SIZE: usize = 256 * 1024;

/// Names with this prefix take priority when a table is full. The daemon publishes containers'
/// networks under such names.
pub const ESSENTIAL: &str = "-.";

/// A table's hash. It detects corruption and divergence, but provides no authentication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Hash([u8; 8]);

/// Sorted records with valid names, one for each pair of name and address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    bytes: Box<[u8]>,
    /// Where each record begins.
    offsets: Box<[u32]>,
    hash: Hash,
}

/// The encoded records that only one of two tables contains.
#[derive(Clone, Debug)]
pub(crate) struct Difference {
    /// The records that are only in the old table.
    pub removed: Vec<u8>,
    /// The records that are only in the new table.
    pub added: Vec<u8>,
}

impl Default for Table {
    fn default() -> Self {
        Self::from_parts(Vec::new(), Vec::new())
    }
}

impl Table {
    /// Builds a table, sorting the records and dropping any with invalid names. If two have the
    /// same name and address, the preferred origin wins. Also returns the number of records that
    /// didn't fit in [`MAX_TABLE_SIZE`]; aliases and manual records are dropped first.
    pub fn new<'a>(records: impl IntoIterator<Item = Record<'a>>) -> (Self, usize) {
        let mut records: Vec<_> = records.into_iter().collect();
        records.retain(|record| is_valid_name(record.name));
        records.sort_unstable();
        records.dedup_by_key(|record| record.key());
        let count = records.len();
        // Sort by priority in case the table is full: essential records first, then by origin.
        records.sort_by_key(|record| {
            let is_dispensable = !record.name.starts_with(ESSENTIAL);
            (is_dispensable, record.origin)
        });
        records.truncate(count_fitting(&records));
        records.sort_unstable();
        let excess = count - records.len();
        (Self::from_sorted(records), excess)
    }

    /// Decodes a table from its [bytes](Self::bytes). Returns `None` if they are malformed,
    /// unsorted or too long.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.len() > MAX_TABLE_SIZE {
            return None;
        }
        let mut rest = bytes;
        let mut offsets = Vec::new();
        let mut previous_key = None;
        while !rest.is_empty() {
            offsets.push((bytes.len() - rest.len()) as u32);
            let (record, after) = Record::decode(rest)?;
            let is_in_order = previous_key.is_none_or(|previous| previous < record.key());
            if !is_valid_name(record.name) || !is_in_order {
                return None;
            }
            previous_key = Some(record.key());
            rest = after;
        }
        Some(Self::from_parts(bytes.to_vec(), offsets))
    }

    /// The encoded records.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The hash of the encoded records, which is equal for equal tables.
    pub fn hash(&self) -> Hash {
        self.hash
    }

    /// All records, sorted.
    pub fn records(&self) -> impl Iterator<Item = Record<'_>> {
        self.records_from(0)
    }

    /// The records whose names begin with [`ESSENTIAL`]. Only other names that begin with a hyphen
    /// can sort before them.
    pub fn essential_records(&self) -> impl Iterator<Item = Record<'_>> {
        self.records()
            .take_while(|record| record.name.starts_with('-'))
            .filter(|record| record.name.starts_with(ESSENTIAL))
    }

    /// The records of a name, by binary search.
    pub(crate) fn find<'a>(&'a self, name: &'a str) -> impl Iterator<Item = Record<'a>> {
        let is_before = |offset: &u32| {
            let record = self.records_from(*offset).next();
            record.is_some_and(|record| record.name < name)
        };
        let first = self.offsets.get(self.offsets.partition_point(is_before));
        let records = first
            .into_iter()
            .flat_map(|first| self.records_from(*first));
        records.take_while(move |record| record.name == name)
    }

    /// The changes that turn this table into `new`, for [`Self::apply`].
    pub(crate) fn difference(&self, new: &Self) -> Difference {
        Difference {
            removed: self.encode_missing_in(new),
            added: new.encode_missing_in(self),
        }
    }

    /// The records of this table that `other` lacks. Both tables are sorted, so one pass over each
    /// is enough.
    pub fn records_missing_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = Record<'a>> {
        let mut others = other.records().peekable();
        self.records().filter(move |record| {
            while others.peek().is_some_and(|other| other < record) {
                others.next();
            }
            others.next_if_eq(record).is_none()
        })
    }

    fn encode_missing_in(&self, other: &Self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for record in self.records_missing_in(other) {
            record.encode(&mut bytes);
        }
        bytes
    }

    /// Applies a [difference](Self::difference) and returns the new table. Returns `None` if the
    /// difference is malformed or the result isn't a valid table.
    pub(crate) fn apply(&self, removed: &[u8], added: &[u8]) -> Option<Self> {
        let removed = Self::decode(removed)?;
        let added = Self::decode(added)?;
        // The removed records are in the same order as this table, so only the next one can match.
        let mut to_remove = removed.records().peekable();
        let mut records = Vec::new();
        for record in self.records() {
            if to_remove.peek() == Some(&record) {
                to_remove.next();
            } else {
                records.push(record);
            }
        }
        records.extend(added.records());
        // The stable sort merges sorted runs in linear time.
        records.sort();
        let is_unique = records.is_sorted_by(|one, next| one.key() < next.key());
        let table = Self::from_sorted(records);
        (is_unique && table.bytes.len() <= MAX_TABLE_SIZE).then_some(table)
    }

    /// Iterates over the records starting at `offset`, which must be a record boundary. Yields
    /// nothing if it is past the end.
    fn records_from(&self, offset: u32) -> impl Iterator<Item = Record<'_>> {
        let mut rest = self.bytes.get(offset as usize..).unwrap_or_default();
        iter::from_fn(move || {
            let (record, after) = Record::decode(rest)?;
            rest = after;
            Some(record)
        })
    }

    fn from_sorted(records: Vec<Record>) -> Self {
        let mut bytes = Vec::new();
        let mut offsets = Vec::with_capacity(records.len());
        for record in records {
            offsets.push(bytes.len() as u32);
            record.encode(&mut bytes);
        }
        Self::from_parts(bytes, offsets)
    }

    /// Builds a table from encoded records and their offsets. The hash is the first 8 bytes of the
    /// records' SHA-256 digest.
    fn from_parts(bytes: Vec<u8>, offsets: Vec<u32>) -> Self {
        let digest = Sha256::digest(&bytes);
        Self {
            hash: Hash(std::array::from_fn(|index| digest[index])),
            bytes: bytes.into(),
            offsets: offsets.into(),
        }
    }
}

/// How many records, counting from the start, fit in [`MAX_TABLE_SIZE`].
fn count_fitting(records: &[Record]) -> usize {
    let mut bytes = Vec::new();
    for (index, record) in records.iter().enumerate() {
        record.encode(&mut bytes);
        if bytes.len() > MAX_TABLE_SIZE {
            return index;
        }
    }
    records.len()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::record::Origin;

    fn record(name: &str, host: u8, origin: Origin) -> Record<'_> {
        Record {
            name,
            address: [10, 32, 1, host].into(),
            origin,
        }
    }

    fn tables() -> impl Strategy<Value = Table> {
        let name = prop::sample::select(&["a", "a.b", "b", "B", ""][..]);
        let origin = prop::sample::select(&[Origin::Container, Origin::Manual][..]);
        let records =
            (name, 0..3_u8, origin).prop_map(|(name, host, origin)| record(name, host, origin));
        prop::collection::vec(records, 0..12).prop_map(|records| Table::new(records).0)
    }

    proptest! {
        #[test]
        fn a_difference_turns_one_table_into_the_other(old in tables(), new in tables()) {
            let Difference { removed, added } = old.difference(&new);
            assert_eq!(old.apply(&removed, &added), Table::decode(new.bytes()));
            assert_eq!(Table::decode(new.bytes()), Some(new));
        }
    }

    #[test]
    fn a_full_table_keeps_the_first_names_of_containers() {
        let aliases: Vec<_> = (0..4000).map(|number| format!("{number:063}")).collect();
        let aliases = aliases.iter().map(|name| record(name, 2, Origin::Alias));
        let (table, excess) = Table::new(aliases.chain([record("web", 2, Origin::Container)]));
        assert_eq!(table.records().count() + excess, 4001);
        assert!(excess > 0 && table.find("web").count() == 1);

        let mut larger = table.bytes().to_vec();
        record(&"z".repeat(63), 2, Origin::Alias).encode(&mut larger);
        assert_eq!(Table::decode(&larger), None);
    }
}
