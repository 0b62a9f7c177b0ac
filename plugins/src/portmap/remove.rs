//! Removes attachments' host ports, identified by the comment on each element. Once the last host
//! port is gone, also removes the shared chains and maps.

use std::collections::HashSet;
use std::io::ErrorKind;
use std::net::IpAddr;

use cni::{Call, Result, identity};
use netlink::nft::{Element, Handle, Key, Transaction, Value};

use super::table::{self, LOOKUPS, Location, PORT_MAPS, PortMaps};
use super::{localhost, sharing};
use crate::shared::error::{ignore_concurrent_change, kernel};
use crate::shared::lock::Lock;
use crate::shared::rules;
use crate::shared::shared_table::TABLE;
use crate::shared::stale;

/// A removed mapping: its key and its target.
pub type Removed = (Key, (IpAddr, u16));

/// The outcome of [`remove_owned`].
#[derive(Debug, Default)]
pub struct Removal {
    removed: Vec<Removed>,
    /// One of the mappings that remained.
    survivor: Option<Location>,
}

/// Removes the attachment's host ports, if any, and returns them.
pub fn remove(nft: &mut Handle, call: &Call) -> Result<Vec<Removed>> {
    let owner = rules::owner_comment(call);
    remove_and_clean_up(nft, |label| label == owner)
}

/// Removes the host ports of the network's stale attachments, and returns them.
pub fn gc(nft: &mut Handle, call: &Call) -> Result<Vec<Removed>> {
    remove_and_clean_up(nft, stale::mark_filter(call, identity::COMMENT_MAX))
}

/// Runs [`remove_owned`], then deletes the shared objects if no mapping remains.
fn remove_and_clean_up(nft: &mut Handle, is_owned: impl Fn(&str) -> bool) -> Result<Vec<Removed>> {
    let Removal { removed, survivor } = remove_owned(nft, is_owned)?;
    // Check only after the removal is committed. Inside the transaction, two concurrent calls would
    // each still see the other's elements.
    if is_unused(nft, survivor).map_err(kernel)? {
        delete_shared_objects(nft)?;
    }
    Ok(removed)
}

/// Whether the shared objects exist without any mapping. Looking up the `survivor` usually saves
/// listing all maps again.
fn is_unused(nft: &mut Handle, survivor: Option<Location>) -> netlink::Result<bool> {
    if let Some(Location { maps, key }) = survivor
        && nft.element(TABLE, maps.targets, &key)?.is_some()
    {
        return Ok(false);
    }
    // The `LOOKUPS` chain exists if and only if the shared objects do.
    Ok(nft.chain(TABLE, LOOKUPS)?.is_some() && is_empty(nft)?)
}

/// Whether no host port is mapped.
fn is_empty(nft: &mut Handle) -> netlink::Result<bool> {
    for maps in &PORT_MAPS {
        if !nft.elements(TABLE, maps.targets)?.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Deletes all objects for host ports if there are no mappings, and disables `route_localnet`.
fn delete_shared_objects(nft: &mut Handle) -> Result<()> {
    // No mapping can be added while we hold this lock. One may have been added just before we took
    // it, so check again.
    let _lock = Lock::host_exclusive()?;
    if !is_empty(nft).map_err(kernel)? {
        return Ok(());
    }
    match localhost::disable_all(nft) {
        // The pod's ports are gone, and a retry wouldn't help. The guard must stay while the sysctl
        // is enabled.
        Err(netlink::Error::Io { source, .. })
            if source.kind() == ErrorKind::ReadOnlyFilesystem =>
        {
            cni::warn(format_args!(
                "portmap: route_localnet stays enabled: {source}"
            ));
            return Ok(());
        }
        disabled => disabled.map_err(kernel)?,
    }
    let deleted = nft.commit_with_retry(TABLE, |nft, transaction| {
        transaction.require_generation(nft.generation()?);
        if is_empty(nft)? {
            table::delete(transaction, &nft.chains(TABLE)?);
        }
        Ok(())
    });
    ignore_concurrent_change(deleted)
}

/// Removes the elements, rules and chains whose owner satisfies `is_owned`. If a mapping is on
/// standby for a removed host port, it takes over.
pub fn remove_owned(nft: &mut Handle, is_owned: impl Fn(&str) -> bool) -> Result<Removal> {
    nft.commit_with_retry(TABLE, |nft, transaction| {
        if nft.chain(TABLE, LOOKUPS)?.is_none() {
            return Ok(Removal::default());
        }
        let (owned, others): (Vec<_>, Vec<_>) = elements(nft)?
            .into_iter()
            .partition(|item| item.element.comment.as_deref().is_some_and(&is_owned));
        for item in &owned {
            transaction.delete_elements(item.set, &[item.element.key.clone().into()]);
        }
        activate_standby(transaction, &owned, &others);
        let mut removed = Vec::new();
        let mut chains = HashSet::new();
        for item in owned {
            match item.element.value {
                Some(Value::AddressPort(address, port)) => {
                    removed.push((item.element.key, (address, port)));
                }
                Some(Value::Jump(chain)) => {
                    chains.insert(chain);
                }
                Some(Value::Address(_) | Value::Packets(_)) | None => {}
            }
        }
        for chain in &chains {
            transaction.delete_chain(chain);
        }
        // Only a pod with a policy can be a guest.
        if !chains.is_empty() {
            sharing::remove(nft, transaction, &is_owned)?;
        }
        let survivor = others.into_iter().find(SetElement::is_target);
        let survivor = survivor.map(|item| Location {
            maps: item.maps,
            key: item.element.key,
        });
        Ok(Removal { removed, survivor })
    })
    .map_err(kernel)
}

/// An element with the set or map that contains it.
struct SetElement {
    maps: &'static PortMaps,
    set: &'static str,
    element: Element,
}

/// All targets, policies, hairpins and early ports in the table.
fn elements(nft: &mut Handle) -> netlink::Result<Vec<SetElement>> {
    let mut items = early_elements(nft)?;
    for maps in &PORT_MAPS {
        for set in [maps.targets, maps.policies, maps.hairpins] {
            items.extend(list(nft, maps, set)?);
        }
    }
    Ok(items)
}

fn early_elements(nft: &mut Handle) -> netlink::Result<Vec<SetElement>> {
    if nft.chain(TABLE, table::EARLY_PREROUTING)?.is_none() {
        return Ok(Vec::new());
    }
    let [_, all_ipv4_addresses, ..] = &PORT_MAPS;
    let mut items = list(nft, all_ipv4_addresses, table::PODMAN_DNS)?;
    for maps in &PORT_MAPS {
        items.extend(list(nft, maps, maps.early)?);
    }
    Ok(items)
}

fn list(
    nft: &mut Handle,
    maps: &'static PortMaps,
    set: &'static str,
) -> netlink::Result<Vec<SetElement>> {
    let elements = nft.elements(TABLE, set)?.into_iter();
    Ok(elements
        .map(|element| SetElement { maps, set, element })
        .collect())
}

/// Hands each removed host port to a mapping that is on standby for it, by moving that mapping's
/// elements to the port's key. `others` are the elements that remain.
fn activate_standby(transaction: &mut Transaction, removed: &[SetElement], others: &[SetElement]) {
    let mut moved = HashSet::new();
    let targets = removed
        .iter()
        .filter(|item| item.is_target() && !item.is_standby());
    for target in targets {
        let Some(successor) = others.iter().find(|other| other.is_standby_for(target)) else {
            continue;
        };
        let elements = others
            .iter()
            .filter(|item| item.maps == successor.maps && item.service() == successor.element.key);
        for item in elements {
            // One mapping on standby can replace several host ports, but is deleted only once.
            let is_first_move = moved.insert((item.set, &item.element.key));
            if is_first_move {
                transaction.delete_elements(item.set, &[item.element.key.clone().into()]);
            }
            let (set, key) = item.location_at(target);
            let element = Element {
                key,
                ..item.element.clone()
            };
            transaction.add_elements(set, &[element]);
        }
    }
}

impl SetElement {
    fn is_target(&self) -> bool {
        self.set == self.maps.targets
    }

    /// Splits the key of a hairpin into the host port and the link; `None` for other elements.
    fn split_link(&self) -> Option<(Key, String)> {
        if self.set != self.maps.hairpins {
            return None;
        }
        self.element.key.split_interface()
    }

    /// The key without the link.
    fn service(&self) -> Key {
        match self.split_link() {
            Some((key, _)) => key,
            None => self.element.key.clone(),
        }
    }

    /// The set and key that this element moves to when its mapping takes over from `target`.
    fn location_at(&self, target: &Self) -> (&'static str, Key) {
        let maps = target.maps;
        let key = &target.element.key;
        match self.split_link() {
            Some((_, link)) => (maps.hairpins, key.with_interface(&link)),
            None if self.is_target() => (maps.targets, key.clone()),
            None if self.set == self.maps.early => (maps.early, key.clone()),
            None => (maps.policies, key.clone()),
        }
    }

    /// Whether this is the target of a mapping on standby: see [`Location::standby`].
    fn is_standby(&self) -> bool {
        match (&self.element.value, self.element.key.as_service()) {
            (Some(Value::AddressPort(address, _)), Some((_, protocol, port))) => {
                self.element.key == Location::standby(*address, protocol, port).key
            }
            _ => false,
        }
    }

    /// Whether this is the target element of a standby mapping with the same family, protocol, port
    /// and container as `target`.
    fn is_standby_for(&self, target: &Self) -> bool {
        let service = |item: &Self| {
            let (_, protocol, port) = item.element.key.as_service()?;
            Some((item.maps.service.family, protocol, port))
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
