//! A digest of a table, computed either from the transactions that wrote it or from a dump. The two
//! are equal as long as nobody else has changed the table.
//!
//! Requests and dumps have the same message types, so one parser reads both. Elements are hashed in
//! any order and can be subtracted again: a change costs time in proportion to its own size, and a
//! set without values costs constant memory.
//!
//! A *dynamic* set is one to which rules add elements. These change with the traffic, so they are
//! not part of the digest.

mod digest;

use std::collections::BTreeMap;

use netlink_packet_netfilter::nftables::SetAttribute;

use super::message::{
    Attributes, DELETE_CHAIN, DELETE_ELEMENT, DELETE_RULE, DELETE_SET, DELETE_TABLE, GET_CHAIN,
    GET_ELEMENT, GET_FLOWTABLE, GET_OBJECT, GET_RULE, GET_SET, GET_TABLE, NEW_CHAIN, NEW_ELEMENT,
    NEW_RULE, NEW_SET, NEW_TABLE, Table, body, chain_or_set_name, message, table_name,
};
use crate::error::Result;
use crate::socket::Socket;

/// A digest of everything in a table that affects packets, plus its comments. Handles, counters and
/// the elements of dynamic sets are left out. The default value represents a missing table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint {
    /// The digest of the table's own attributes; `None` if the table does not exist.
    table: Option<u64>,
    chains: BTreeMap<Box<str>, ChainDigest>,
    sets: BTreeMap<Box<str>, SetDigest>,
    /// Whether the table has stateful objects or flowtables, which no transaction of ours creates.
    has_other_objects: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ChainDigest {
    /// The digest of hook, type, policy and comment.
    definition: u64,
    /// The digest of all rules in their order; 0 without rules.
    rules: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct SetDigest {
    definition: u64,
    is_dynamic: bool,
    /// The sum of the digests of all keys.
    keys: u64,
    /// Value digests keyed by key digest, because a deletion only names the key.
    values: BTreeMap<u64, u64>,
}

impl Fingerprint {
    /// Whether the table has a set with this name to which rules add elements.
    pub fn is_dynamic_set(&self, name: &str) -> bool {
        self.sets.get(name).is_some_and(|set| set.is_dynamic)
    }

    pub fn set_names(&self) -> impl Iterator<Item = &str> {
        self.sets.keys().map(|name| &**name)
    }

    /// Whether the table contains the sets, chains and rules of `part`. Extra sets and chains are
    /// allowed, and elements are ignored.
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

    /// Whether the table has a chain with this name whose hook or policy differs from `wanted`'s.
    pub(super) fn has_other_hook(&self, wanted: &Self, chain: &str) -> bool {
        match (self.chains.get(chain), wanted.chains.get(chain)) {
            (Some(own), Some(wanted)) => own.definition != wanted.definition,
            _ => false,
        }
    }

    /// Updates the fingerprint with a request of type `kind`, or with a message of a dump.
    pub(crate) fn record(&mut self, kind: u16, payload: &[u8]) {
        let attributes = body(payload);
        let name = chain_or_set_name(kind, payload);
        match kind {
            // Adding a table that exists changes nothing.
            NEW_TABLE => {
                self.table.get_or_insert(digest::table(attributes));
            }
            DELETE_TABLE => *self = Self::default(),
            NEW_CHAIN => {
                let chain = self.chains.entry(name.into()).or_default();
                chain.definition = digest::chain(attributes);
            }
            DELETE_CHAIN => {
                self.chains.remove(name);
            }
            NEW_RULE => {
                if let Some(chain) = self.chains.get_mut(name) {
                    chain.rules = digest::append_rule(chain.rules, attributes);
                }
            }
            // Transactions that are tracked by a fingerprint only delete rules by flushing the
            // whole chain.
            DELETE_RULE => {
                if let Some(chain) = self.chains.get_mut(name) {
                    chain.rules = 0;
                }
            }
            NEW_SET => {
                let set = self.sets.entry(name.into()).or_default();
                set.definition = digest::set(attributes);
                set.is_dynamic = digest::is_dynamic_set(attributes);
            }
            DELETE_SET => {
                self.sets.remove(name);
            }
            NEW_ELEMENT | DELETE_ELEMENT => {
                if let Some(set) = self.sets.get_mut(name).filter(|set| !set.is_dynamic) {
                    set.record(kind, attributes);
                }
            }
            // Only the dumps of stateful objects and flowtables have other message types.
            _ => self.has_other_objects = true,
        }
    }
}

impl SetDigest {
    /// Adds the elements of a `NEW_ELEMENT` message, or subtracts the elements of a
    /// `DELETE_ELEMENT` message.
    fn record(&mut self, kind: u16, attributes: &[u8]) {
        for digest::ElementDigest { key, value } in digest::elements(attributes) {
            if kind == NEW_ELEMENT {
                self.keys = self.keys.wrapping_add(key);
                if let Some(value) = value {
                    self.values.insert(key, value);
                }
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

/// Computes the fingerprint of a table from the kernel's dumps.
///
/// A transaction on any table marks a running dump as interrupted, so on a busy host retrying a
/// long dump would never succeed. We only retry the chain dump, because the kernel's cursor for it
/// counts the chains of all tables (`nf_tables_dump_chains`).
pub(super) fn read(socket: &mut Socket, table: Table, scope: Scope) -> Result<Fingerprint> {
    let Some(mut found) = read_table(socket, table)? else {
        return Ok(Fingerprint::default());
    };
    let chains = socket.dump(GET_CHAIN, &query(table, None), "chains", |_, payload| {
        let is_in_table = table_name(payload) == table.name;
        Ok(is_in_table.then(|| payload.to_vec()))
    })?;
    for chain in chains {
        found.record(NEW_CHAIN, &chain);
    }
    for kind in [GET_RULE, GET_SET, GET_OBJECT, GET_FLOWTABLE] {
        record_dump(&mut found, socket, kind, table, None)?;
    }
    if scope == Scope::Definitions {
        return Ok(found);
    }
    let static_sets: Vec<Box<str>> = found
        .sets
        .iter()
        .filter(|(_, set)| !set.is_dynamic)
        .map(|(name, _)| name.clone())
        .collect();
    for set in static_sets {
        record_dump(&mut found, socket, GET_ELEMENT, table, Some(&set))?;
    }
    Ok(found)
}

/// Lists the objects of a table, or of one `set`, with a request of type `kind`, and records them
/// in `found`.
fn record_dump(
    found: &mut Fingerprint,
    socket: &mut Socket,
    kind: u16,
    table: Table,
    set: Option<&str>,
) -> Result<()> {
    let scanned = socket.scan(
        kind,
        &query(table, set),
        "nftables objects",
        |kind, payload| {
            if table_name(payload) == table.name {
                found.record(kind, payload);
            }
        },
    );
    match scanned {
        // The table or the set has just been deleted.
        Err(error) if error.is_not_found() => Ok(()),
        scanned => scanned,
    }
}

/// Reads only the table itself, without its content; `None` if it does not exist.
pub(super) fn read_table(socket: &mut Socket, table: Table) -> Result<Option<Fingerprint>> {
    let object = || format!("nftables table {}", table.name);
    socket.get(GET_TABLE, &query(table, None), object, |payload| {
        let mut found = Fingerprint::default();
        found.record(NEW_TABLE, payload);
        Ok(found)
    })
}

/// The payload of a request for objects of a table, or of one of its sets.
fn query(table: Table, set: Option<&str>) -> Vec<u8> {
    // All message types have the same numbers for these attributes.
    let mut attributes = vec![SetAttribute::Table(table.name.to_owned())];
    attributes.extend(set.map(|set| SetAttribute::Name(set.to_owned())));
    message(table.family, &Attributes(&attributes))
}
