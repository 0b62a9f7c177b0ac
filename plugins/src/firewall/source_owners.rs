//! Tracks which attachment owns each source in a firewalld zone, since firewalld itself doesn't.
//! Each record is an element in one of two sets in the `inet heddle_firewalld` table, with the
//! owner as its comment. No rule refers to these sets.

use std::net::IpAddr;

use cni::Result;
use netlink::nft::{Element, Family, Handle, Key, Table, Transaction, Type};

use crate::shared::error::kernel;

const TABLE: Table = Table::new(Family::Inet, "heddle_firewalld");
const IPV4: &str = "sources4";
const IPV6: &str = "sources6";

/// Records `owner` for the address, replacing any previous owner.
pub fn record(nft: &mut Handle, owner: &str, address: IpAddr) -> Result<()> {
    let replace = |nft: &mut Handle| {
        nft.commit_with_retry(TABLE, |nft, transaction| {
            fill(nft, transaction, owner, address)
        })
    };
    let outcome = match replace(nft) {
        // A concurrent call has added the element.
        Err(error) if error.is_already_exists() => replace(nft),
        outcome => outcome,
    };
    outcome.map_err(kernel)
}

/// Builds the transaction for [`record`].
fn fill(
    nft: &mut Handle,
    transaction: &mut Transaction,
    owner: &str,
    address: IpAddr,
) -> netlink::Result<()> {
    transaction.add_table();
    for (name, key) in [(IPV4, Type::Ipv4Address), (IPV6, Type::Ipv6Address)] {
        transaction.add_set(name, key);
    }
    let set = if address.is_ipv4() { IPV4 } else { IPV6 };
    let key = Key::from(address);
    if nft.element(TABLE, set, &key)?.is_some() {
        transaction.delete_elements(set, &[key.clone().into()]);
    }
    let element = Element {
        comment: Some(owner.to_owned()),
        ..key.into()
    };
    transaction.add_elements(set, &[element]);
    Ok(())
}

/// The addresses whose owner satisfies `is_owned`.
pub fn addresses(nft: &mut Handle, is_owned: impl Fn(&str) -> bool) -> Result<Vec<IpAddr>> {
    let (owned, _) = elements(nft, |element| has_owner(element, &is_owned)).map_err(kernel)?;
    Ok(owned
        .iter()
        .filter_map(|(_, element)| element.key.address())
        .collect())
}

/// Removes the records whose owner satisfies `is_owned`.
pub fn remove(nft: &mut Handle, is_owned: impl Fn(&str) -> bool) -> Result<()> {
    remove_where(nft, |element| has_owner(element, &is_owned))
}

/// Removes `owner`'s record for one address.
pub fn forget(nft: &mut Handle, owner: &str, address: IpAddr) -> Result<()> {
    remove_where(nft, |element| {
        element.key.address() == Some(address) && has_owner(element, |label| label == owner)
    })
}

/// Removes the selected records, and deletes the table if none are left.
fn remove_where(nft: &mut Handle, is_selected: impl Fn(&Element) -> bool) -> Result<()> {
    nft.commit_with_retry(TABLE, |nft, transaction| {
        // Retry if the ruleset changes in the meantime, so that we never delete a table that just
        // gained a record.
        transaction.require_generation(nft.generation()?);
        let (owned, others) = elements(nft, &is_selected)?;
        if !owned.is_empty() && others.is_empty() {
            transaction.delete_table();
            return Ok(());
        }
        for (set, element) in owned {
            transaction.delete_elements(set, &[element.key.into()]);
        }
        Ok(())
    })
    .map_err(kernel)
}

type Elements = Vec<(&'static str, Element)>;

/// Returns all elements with their set names, split into selected and unselected.
fn elements(
    nft: &mut Handle,
    is_selected: impl Fn(&Element) -> bool,
) -> netlink::Result<(Elements, Elements)> {
    let mut all = Vec::new();
    for set in [IPV4, IPV6] {
        let elements = nft.elements(TABLE, set)?;
        all.extend(elements.into_iter().map(|element| (set, element)));
    }
    Ok(all
        .into_iter()
        .partition(|(_, element)| is_selected(element)))
}

fn has_owner(element: &Element, is_owned: impl Fn(&str) -> bool) -> bool {
    element.comment.as_deref().is_some_and(is_owned)
}
