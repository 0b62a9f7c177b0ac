//! Removes the host ports of attachments, which the comment of each element identifies, and the table's part for host ports
//! after the last one.

use std::collections::HashSet;
use std::net::IpAddr;

use cni::{Call, Result, identity};
use netlink::nft::{Element, Handle, Key, Transaction, Value};

use super::localhost;
use super::table::{self, LOOKUPS, PORT_MAPS, PortMaps};
use crate::error::kernel;
use crate::lock::Lock;
use crate::rules;
use crate::shared_table::TABLE;
use crate::stale;

/// A removed mapping: its key and its target.
pub type Removed = (Key, (IpAddr, u16));

/// Removes the host ports of the attachment and returns them.
///
/// # Errors
/// Any error of the kernel. It is not an error if the attachment has no host ports.
pub fn remove(nft: &mut Handle, call: &Call) -> Result<Vec<Removed>> {
    let owner = rules::owner_comment(call);
    remove_with_table(nft, |label| label == owner)
}

/// Removes the host ports of the network's attachments that are no longer valid, and returns them.
///
/// # Errors
/// Any error of the kernel.
pub fn gc(nft: &mut Handle, call: &Call) -> Result<Vec<Removed>> {
    remove_with_table(nft, stale::mark_filter(call, identity::COMMENT_MAX))
}

fn remove_with_table(nft: &mut Handle, is_owned: impl Fn(&str) -> bool) -> Result<Vec<Removed>> {
    let removed = remove_owned(nft, is_owned)?;
    // In a separate transaction: two concurrent calls each see the elements of the other.
    if nft.chain(TABLE, LOOKUPS).map_err(kernel)?.is_some() && is_empty(nft).map_err(kernel)? {
        delete_table(nft)?;
    }
    Ok(removed)
}

fn is_empty(nft: &mut Handle) -> netlink::Result<bool> {
    for maps in &PORT_MAPS {
        if !nft.elements(TABLE, maps.targets)?.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Deletes all objects for host ports if there are no mappings, and disables `route_localnet`.
fn delete_table(nft: &mut Handle) -> Result<()> {
    // No mapping is added while this lock is held.
    let _lock = Lock::host_exclusive()?;
    if !is_empty(nft).map_err(kernel)? {
        return Ok(());
    }
    // Not in the transaction below, whose errors are ignored if a concurrent call makes the same change.
    localhost::disable_all(nft).map_err(kernel)?;
    let deleted = nft.commit_with_retry(TABLE, |nft, transaction| {
        transaction.require_generation(nft.generation()?);
        if is_empty(nft)? {
            table::delete(transaction, &nft.chains(TABLE)?);
        }
        Ok(())
    });
    match deleted {
        // The concurrent call that changes the table deletes it.
        Err(error) if error.is_concurrent_change() => Ok(()),
        outcome => outcome.map_err(kernel),
    }
}

/// Removes the elements and chains of the owners for which `is_owned` is true, and returns the mappings. A mapping on
/// standby for one of the host ports replaces it.
///
/// # Errors
/// Any error of the kernel.
pub fn remove_owned(nft: &mut Handle, is_owned: impl Fn(&str) -> bool) -> Result<Vec<Removed>> {
    nft.commit_with_retry(TABLE, |nft, transaction| {
        if nft.chain(TABLE, LOOKUPS)?.is_none() {
            return Ok(Vec::new());
        }
        let (owned, others): (Vec<_>, Vec<_>) = elements(nft)?
            .into_iter()
            .partition(|row| row.element.comment.as_deref().is_some_and(&is_owned));
        for row in &owned {
            transaction.delete_elements(row.set, &[row.element.key.clone().into()]);
        }
        activate_standby(transaction, &owned, &others);
        let mut removed = Vec::new();
        let mut chains = HashSet::new();
        for row in owned {
            match row.element.value {
                Some(Value::AddressPort(address, port)) => {
                    removed.push((row.element.key, (address, port)));
                }
                Some(Value::Jump(chain)) => {
                    chains.insert(chain);
                }
                Some(Value::Address(_) | Value::Packets(_)) | None => {}
            }
        }
        chains
            .iter()
            .for_each(|chain| transaction.delete_chain(chain));
        Ok(removed)
    })
    .map_err(kernel)
}

/// An element with the set or map that contains it.
struct Row {
    maps: &'static PortMaps,
    set: &'static str,
    element: Element,
}

fn elements(nft: &mut Handle) -> netlink::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for maps in &PORT_MAPS {
        for set in [maps.targets, maps.policies, maps.hairpins] {
            let elements = nft.elements(TABLE, set)?;
            rows.extend(
                elements
                    .into_iter()
                    .map(|element| Row { maps, set, element }),
            );
        }
    }
    Ok(rows)
}

/// Moves mappings on standby to the keys of removed mappings.
fn activate_standby(transaction: &mut Transaction, removed: &[Row], others: &[Row]) {
    let mut moved = HashSet::new();
    let targets = removed
        .iter()
        .filter(|row| row.set == row.maps.targets && !row.is_standby());
    for target in targets {
        let Some(successor) = others.iter().find(|other| other.is_standby_for(target)) else {
            continue;
        };
        let elements = others
            .iter()
            .filter(|row| row.maps == successor.maps && row.service() == successor.element.key);
        for row in elements {
            if moved.insert((row.set, &row.element.key)) {
                transaction.delete_elements(row.set, &[row.element.key.clone().into()]);
            }
            let (set, key) = row.location_at(target);
            let element = Element {
                key,
                ..row.element.clone()
            };
            transaction.add_elements(set, &[element]);
        }
    }
}

impl Row {
    /// The key of a hairpin without the link, and the link.
    fn split_link(&self) -> Option<(Key, String)> {
        let has_link = self.set == self.maps.hairpins;
        self.element.key.split_interface().filter(|_| has_link)
    }

    /// The key without the link.
    fn service(&self) -> Key {
        match self.split_link() {
            Some((key, _)) => key,
            None => self.element.key.clone(),
        }
    }

    /// Set and key of this element after the mapping has replaced `target`.
    fn location_at(&self, target: &Self) -> (&'static str, Key) {
        let (maps, key) = (target.maps, &target.element.key);
        match self.split_link() {
            Some((_, link)) => (maps.hairpins, key.with_interface(&link)),
            None if self.set == self.maps.targets => (maps.targets, key.clone()),
            None => (maps.policies, key.clone()),
        }
    }

    /// Whether this is the target of a mapping on standby: see [`PortMaps::standby`].
    fn is_standby(&self) -> bool {
        match (&self.element.value, self.element.key.as_service()) {
            (Some(Value::AddressPort(address, _)), Some((_, protocol, port))) => {
                self.element.key == PortMaps::standby(*address, protocol, port).1
            }
            _ => false,
        }
    }

    fn is_standby_for(&self, target: &Self) -> bool {
        let service = |row: &Self| {
            let (_, protocol, port) = row.element.key.as_service()?;
            Some((row.maps.service.family, protocol, port))
        };
        let owners = self
            .element
            .comment
            .as_ref()
            .zip(target.element.comment.as_ref());
        self.is_standby()
            && service(self) == service(target)
            && owners.is_some_and(|(own, other)| identity::same_container(own, other))
    }
}
