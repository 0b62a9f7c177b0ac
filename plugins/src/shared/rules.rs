//! Per-attachment nftables rules, dispatched through verdict maps.
//!
//! A base chain looks up each packet in verdict maps. An attachment's element carries its label as
//! a comment, and jumps to a chain shared by all attachments that need the same rules. The number
//! of rules that a packet traverses is therefore independent of the number of pods. A chain is
//! removed along with the last element that jumps to it, and the table along with its last chain.

mod removal;

use cni::{Call, Code, Error, Result, identity};
use netlink::nft::{Element, Expr, Handle, Hook, Key, Table, Transaction, Type, Value};

use crate::shared::contents::Contents;
use crate::shared::error::kernel;
pub use crate::shared::shared_table::owner_comment;
use crate::shared::stale;

/// How many times ADD tries to replace conflicting elements left by deleted attachments.
const MAX_REPLACEMENTS: usize = 20;

/// A base chain with its verdict maps, and the chains to which their elements jump.
#[derive(Debug)]
pub struct VerdictMaps {
    pub table: Table,
    pub base_chain: &'static str,
    pub hook: Hook,
    /// Rules that go before the lookups in the base chain.
    pub first_rules: &'static [fn() -> Expr],
    /// Sets that rules refer to.
    pub sets: &'static [Set],
    /// The maps, in the order of the lookups.
    pub maps: &'static [Map],
    /// Name prefix of the chains that elements jump to.
    pub chain_prefix: &'static str,
    /// The number of rules in each of those chains, or `None` if it varies and has to be counted. A
    /// chain is unused if its use count is no higher than this.
    pub rules_per_chain: Option<u32>,
}

/// A set that the rules of attachments refer to.
#[derive(Debug)]
pub struct Set {
    pub name: &'static str,
    pub key: Type,
}

/// A verdict map.
#[derive(Debug)]
pub struct Map {
    pub name: &'static str,
    pub key: Type,
    /// Creates the rule that looks up a packet, given the name of the map.
    pub rule: fn(&str) -> Expr,
}

/// An element to add, with the chain to which it jumps.
#[derive(Debug)]
pub struct JumpEntry {
    pub map: &'static str,
    pub key: Key,
    pub chain: String,
    /// The chain's rules. All entries that name the same chain must have the same rules.
    pub rules: Vec<Expr>,
}

/// An element with the name of its map.
type MapElement = (&'static str, Element);

/// A netfilter socket that is opened when it is first used.
#[derive(Debug, Default)]
pub struct LazyHandle(Option<Handle>);

impl LazyHandle {
    pub fn open(&mut self) -> Result<&mut Handle> {
        match &mut self.0 {
            Some(handle) => Ok(handle),
            none => Ok(none.insert(open()?)),
        }
    }
}

/// Opens a netfilter socket. Reuse it for the whole call: closing one takes several milliseconds,
/// and involves the kernel lock that all transactions need.
///
/// # Errors
/// If the kernel does not support netfilter netlink.
pub fn open() -> Result<Handle> {
    open_if_supported()?.ok_or_else(|| {
        Error::new(
            Code::Internal,
            "the kernel does not support nftables: load the module with `modprobe nf_tables`, or use a kernel with this feature",
        )
    })
}

/// Like [`open`], for DEL and GC. Returns `None` if the kernel doesn't support netfilter netlink,
/// in which case there are no rules to remove.
pub fn open_if_supported() -> Result<Option<Handle>> {
    match Handle::of_plugin() {
        Err(error) if error.is_unsupported() => Ok(None),
        opened => opened.map(Some).map_err(kernel),
    }
}

/// Checks that the kernel supports nftables.
///
/// # Errors
/// Code 50 if it does not.
pub fn status() -> Result<()> {
    Handle::new()
        .and_then(|mut nft| nft.generation())
        .map(drop)
        .map_err(|error| {
            Error::new(
                Code::NotAvailable,
                format!("the kernel does not support nftables (CONFIG_NF_TABLES): {error}"),
            )
        })
}

impl VerdictMaps {
    /// Adds the entries of an attachment, and the table, maps and chains that do not exist yet.
    /// Elements with the same keys are replaced if they belong to this attachment or to one that no
    /// longer exists.
    ///
    /// # Errors
    /// Code 4 if another existing attachment has one of the keys.
    pub fn add(&self, nft: &mut Handle, call: &Call, entries: &[JumpEntry]) -> Result<()> {
        let owner = owner_comment(call);
        let mut replacements = 0;
        loop {
            let added = nft.commit_with_retry(self.table, |nft, transaction| {
                self.create_missing_chains(nft, transaction, entries)?;
                add_elements(transaction, entries, &owner);
                Ok(())
            });
            match added {
                Err(error) if error.is_already_exists() && replacements < MAX_REPLACEMENTS => {
                    self.remove_replaceable(nft, entries, &owner)?;
                    replacements += 1;
                }
                outcome => return outcome.map_err(kernel),
            }
        }
    }

    /// Adds the objects that `add` would write to a table's desired `contents`, for a repair. Does
    /// nothing if `contents` is for a different table.
    pub fn describe(&self, contents: &mut Contents, call: &Call, entries: &[JumpEntry]) {
        if contents.table() != self.table {
            return;
        }
        let owner = owner_comment(call);
        for entry in entries {
            contents.define(self.base_chain, |transaction| self.create(transaction));
            contents.define_chain(&entry.chain, &entry.rules);
            contents.want(entry.map, entry.element(&owner), None);
        }
    }

    /// Removes the attachment's elements, if any. `keys` lists the maps and keys to look at; `None`
    /// searches all elements.
    pub fn remove(
        &self,
        nft: &mut Handle,
        call: &Call,
        keys: Option<&[(&'static str, Key)]>,
    ) -> Result<()> {
        let owner = owner_comment(call);
        self.remove_elements(nft, |nft| {
            let mut elements = match keys {
                Some(keys) => self.find(nft, keys)?,
                None => self.elements(nft)?,
            };
            elements.retain(|(_, element)| element.comment.as_ref() == Some(&owner));
            Ok(elements)
        })
    }

    /// Removes the elements of the network's stale attachments.
    pub fn gc(&self, nft: &mut Handle, call: &Call) -> Result<()> {
        let is_stale = stale::mark_filter(call, identity::COMMENT_MAX);
        self.remove_elements(nft, |nft| {
            let mut elements = self.elements(nft)?;
            elements.retain(|(_, element)| element.comment.as_deref().is_some_and(&is_stale));
            Ok(elements)
        })?;
        self.remove_unused_chains(nft)
    }

    /// Whether the map contains this key for this attachment.
    pub fn contains(
        &self,
        nft: &mut Handle,
        call: &Call,
        map: &'static str,
        key: &Key,
    ) -> Result<bool> {
        let owner = owner_comment(call);
        let found = nft.element(self.table, map, key).map_err(kernel)?;
        Ok(found.is_some_and(|element| element.comment == Some(owner)))
    }

    /// Adds any missing chains for `entries` to the transaction, along with the base chain and its
    /// maps if those are missing too.
    fn create_missing_chains(
        &self,
        nft: &mut Handle,
        transaction: &mut Transaction,
        entries: &[JumpEntry],
    ) -> netlink::Result<()> {
        if missing_chains(nft, self.table, entries)?.is_empty() {
            return Ok(());
        }
        // Look up the chains again after reading the generation. Otherwise two calls could both add
        // a new chain's rules.
        transaction.require_generation(nft.generation()?);
        let missing = missing_chains(nft, self.table, entries)?;
        if nft.chain(self.table, self.base_chain)?.is_none() {
            self.create(transaction);
        }
        for JumpEntry { chain, rules, .. } in missing {
            transaction.add_chain_with_rules(chain, None, rules.clone());
        }
        Ok(())
    }

    /// Creates the table, the sets, the maps and the base chain.
    fn create(&self, transaction: &mut Transaction) {
        transaction.add_table();
        transaction.add_base_chain(self.base_chain, self.hook);
        for rule in self.first_rules {
            transaction.add_rule(self.base_chain, rule(), None);
        }
        for set in self.sets {
            transaction.add_set(set.name, set.key);
        }
        for map in self.maps {
            transaction.add_verdict_map(map.name, map.key);
            transaction.add_rule(self.base_chain, (map.rule)(map.name), None);
        }
    }

    /// Removes elements that conflict with `entries`, provided they belong to `owner` or to
    /// attachments that no longer exist. Fails with code 4, changing nothing, if another live
    /// attachment has one of the keys.
    fn remove_replaceable(
        &self,
        nft: &mut Handle,
        entries: &[JumpEntry],
        owner: &str,
    ) -> Result<()> {
        let keys: Vec<_> = entries
            .iter()
            .map(|entry| (entry.map, entry.key.clone()))
            .collect();
        let conflicts = self.find(nft, &keys).map_err(kernel)?;
        for (_, element) in &conflicts {
            let other = element.comment.as_deref().unwrap_or("(unknown)");
            if other != owner && exists(other)? {
                return Err(Error::new(
                    Code::InvalidEnvironment,
                    format!(
                        "the pod's address is in use by attachment {other}: assign another address, or delete that pod"
                    ),
                ));
            }
        }
        self.remove_elements(nft, |nft| {
            let mut elements = self.find(nft, &keys)?;
            // Leave an element alone if a concurrent call has replaced it since we examined it.
            elements.retain(|element| conflicts.contains(element));
            Ok(elements)
        })
    }

    /// The existing elements with these maps and keys.
    fn find(
        &self,
        nft: &mut Handle,
        keys: &[(&'static str, Key)],
    ) -> netlink::Result<Vec<MapElement>> {
        let mut found = Vec::new();
        for (map, key) in keys {
            let element = nft.element(self.table, map, key)?;
            found.extend(element.map(|element| (*map, element)));
        }
        Ok(found)
    }

    /// All elements of all maps.
    fn elements(&self, nft: &mut Handle) -> netlink::Result<Vec<MapElement>> {
        let mut all = Vec::new();
        for map in self.maps {
            let elements = nft.elements(self.table, map.name)?;
            all.extend(elements.into_iter().map(|element| (map.name, element)));
        }
        Ok(all)
    }
}

/// Returns one entry for each chain that doesn't exist yet.
fn missing_chains<'a>(
    nft: &mut Handle,
    table: Table,
    entries: &'a [JumpEntry],
) -> netlink::Result<Vec<&'a JumpEntry>> {
    let mut missing: Vec<&JumpEntry> = Vec::new();
    for entry in entries {
        if !missing.iter().any(|other| other.chain == entry.chain)
            && nft.chain(table, &entry.chain)?.is_none()
        {
            missing.push(entry);
        }
    }
    Ok(missing)
}

fn add_elements(transaction: &mut Transaction, entries: &[JumpEntry], owner: &str) {
    for entry in entries {
        transaction.add_elements(entry.map, &[entry.element(owner)]);
    }
}

impl JumpEntry {
    fn element(&self, owner: &str) -> Element {
        Element {
            key: self.key.clone(),
            value: Some(Value::Jump(self.chain.clone())),
            comment: Some(owner.to_owned()),
        }
    }
}

/// Whether the attachment with this label still has its host link. Returns `true` if the label
/// holds only a hash of the container id, since we can't derive the link's name from that.
fn exists(label: &str) -> Result<bool> {
    let Some((network, attachment)) = identity::parse_label(label) else {
        return Ok(true);
    };
    let name = identity::host_link_name(&attachment);
    let link = netlink::Handle::new()
        .and_then(|mut host| host.link(&name))
        .map_err(kernel)?;
    let alias = identity::label(&network, &attachment, identity::ALIAS_MAX);
    Ok(link.is_some_and(|link| link.alias == Some(alias)))
}
