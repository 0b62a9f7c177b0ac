//! A digest of a table, computed from the transactions that wrote it or from a dump. Both are equal if the table is unchanged.
//!
//! Requests and dumps have the same message types, so one parser reads both. Elements are hashed in any order and can be subtracted
//! again: a change costs time in proportion to its own size, and a set without values costs constant memory.

mod digest;

use std::collections::BTreeMap;

use netlink_packet_netfilter::nftables::SetAttribute;

use super::message::{
    Attributes, DELETE_CHAIN, DELETE_ELEMENT, DELETE_RULE, DELETE_SET, DELETE_TABLE, GET_CHAIN,
    GET_ELEMENT, GET_FLOWTABLE, GET_OBJECT, GET_RULE, GET_SET, GET_TABLE, NEW_CHAIN, NEW_ELEMENT,
    NEW_RULE, NEW_SET, NEW_TABLE, Table, body, message, names,
};
use crate::error::Result;
use crate::socket::Socket;

/// Covers all that decides about packets, and comments. It leaves out handles, counters and the elements of dynamic sets. The default
/// is the fingerprint of a missing table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint {
    table: Option<u64>,
    chains: BTreeMap<Box<str>, ChainDigest>,
    sets: BTreeMap<Box<str>, SetDigest>,
    /// Stateful objects and flowtables, which no transaction of ours creates.
    has_other_objects: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ChainDigest {
    definition: u64,
    rules: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct SetDigest {
    definition: u64,
    is_dynamic: bool,
    /// The sum of the digests of all keys.
    keys: u64,
    /// The digests of values by those of their keys, because a deletion names only the key.
    values: BTreeMap<u64, u64>,
}

impl Fingerprint {
    /// Whether the table has a set with this name to which rules add elements.
    pub fn is_dynamic_set(&self, name: &str) -> bool {
        self.sets.get(name).is_some_and(|set| set.is_dynamic)
    }

    /// The names of the sets and maps.
    pub fn set_names(&self) -> impl Iterator<Item = &str> {
        self.sets.keys().map(|name| &**name)
    }

    /// Whether the table has the sets, chains and rules of `part`. It can have further sets and chains, and any elements.
    pub fn has_definitions_of(&self, part: &Self) -> bool {
        let has_chain = |(name, chain)| self.chains.get(name) == Some(chain);
        let has_set = |name: &str, set: &SetDigest| {
            self.sets
                .get(name)
                .is_some_and(|own| own.definition == set.definition)
        };
        self.table == part.table
            && part.chains.iter().all(has_chain)
            && part.sets.iter().all(|(name, set)| has_set(name, set))
    }

    /// Whether the table has a chain with this name, but with another hook or policy than in `wanted`.
    pub(super) fn has_other_hook(&self, wanted: &Self, chain: &str) -> bool {
        let both = self.chains.get(chain).zip(wanted.chains.get(chain));
        both.is_some_and(|(own, other)| own.definition != other.definition)
    }

    /// Records a request, or a message of a dump.
    pub(crate) fn record(&mut self, kind: u16, payload: &[u8]) {
        let attributes = body(payload);
        let (_, name) = names(kind, payload);
        match kind {
            NEW_TABLE => _ = self.table.get_or_insert(digest::table(attributes)),
            DELETE_TABLE => *self = Self::default(),
            NEW_CHAIN => {
                let chain = self.chains.entry(name.into()).or_default();
                chain.definition = digest::chain(attributes);
            }
            DELETE_CHAIN => _ = self.chains.remove(name),
            NEW_RULE | DELETE_RULE => {
                if let Some(chain) = self.chains.get_mut(name) {
                    chain.rules = match kind {
                        NEW_RULE => digest::append_rule(chain.rules, attributes),
                        _ => 0,
                    };
                }
            }
            NEW_SET => {
                let set = self.sets.entry(name.into()).or_default();
                set.definition = digest::set(attributes);
                set.is_dynamic = digest::is_dynamic_set(attributes);
            }
            DELETE_SET => _ = self.sets.remove(name),
            NEW_ELEMENT | DELETE_ELEMENT => {
                if let Some(set) = self.sets.get_mut(name).filter(|set| !set.is_dynamic) {
                    set.record(kind, attributes);
                }
            }
            _ => self.has_other_objects = true,
        }
    }
}

impl SetDigest {
    fn record(&mut self, kind: u16, attributes: &[u8]) {
        for (key, value) in digest::elements(attributes) {
            if kind == NEW_ELEMENT {
                self.keys = self.keys.wrapping_add(key);
                self.values.extend(value.map(|value| (key, value)));
            } else {
                self.keys = self.keys.wrapping_sub(key);
                self.values.remove(&key);
            }
        }
    }
}

/// What [`read`] includes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    All,
    /// Everything but the elements of sets.
    Definitions,
}

/// A transaction in any table marks a running dump as interrupted, so that on a busy host a long one would never succeed. Only the
/// dump of chains is repeated, because its position counts those of all tables (`nf_tables_dump_chains`).
pub(super) fn read(socket: &mut Socket, table: Table, scope: Scope) -> Result<Fingerprint> {
    let Some(mut found) = read_table(socket, table)? else {
        return Ok(Fingerprint::default());
    };
    let is_ours = |kind, payload: &[u8]| names(kind, payload).0 == table.name;
    let chains = socket.dump(GET_CHAIN, &query(table, None), "chains", |kind, payload| {
        Ok(is_ours(kind, payload).then(|| payload.to_vec()))
    })?;
    for chain in chains {
        found.record(NEW_CHAIN, &chain);
    }
    let mut scan = |found: &mut Fingerprint, kind, set: Option<&str>| {
        let scanned = socket.scan(
            kind,
            &query(table, set),
            "nftables objects",
            |kind, payload| {
                if is_ours(kind, payload) {
                    found.record(kind, payload);
                }
            },
        );
        // The table or the set has just been deleted.
        scanned.or_else(|error| {
            if error.is_not_found() {
                Ok(())
            } else {
                Err(error)
            }
        })
    };
    for kind in [GET_RULE, GET_SET, GET_OBJECT, GET_FLOWTABLE] {
        scan(&mut found, kind, None)?;
    }
    if scope == Scope::Definitions {
        return Ok(found);
    }
    let sets = found.sets.iter().filter(|(_, set)| !set.is_dynamic);
    for set in sets.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
        scan(&mut found, GET_ELEMENT, Some(&set))?;
    }
    Ok(found)
}

/// Reads only the table itself, without its content.
pub(super) fn read_table(socket: &mut Socket, table: Table) -> Result<Option<Fingerprint>> {
    let object = || format!("nftables table {}", table.name);
    socket.get(GET_TABLE, &query(table, None), object, |payload| {
        let mut found = Fingerprint::default();
        found.record(NEW_TABLE, payload);
        Ok(found)
    })
}

fn query(table: Table, set: Option<&str>) -> Vec<u8> {
    // All message types have the same numbers for these attributes.
    let mut attributes = vec![SetAttribute::Table(table.name.to_owned())];
    attributes.extend(set.map(|set| SetAttribute::Name(set.to_owned())));
    message(table.family, &Attributes(&attributes))
}
