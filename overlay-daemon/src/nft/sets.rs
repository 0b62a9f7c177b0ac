//! Turns the difference between the old and the new content of a set into operations.

use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink::nft::{Element, Handle, IpFamily, Key, Table, Transaction, Type};

use super::ManagedTable;

/// Deletes the entries that only `old` has, then adds those that only `new` has. The entries of a
/// map include the value, so that a changed value is replaced.
pub fn update_set<E: Ord>(
    transaction: &mut Transaction,
    set: &str,
    old: &BTreeSet<E>,
    new: &BTreeSet<E>,
    element: impl Fn(&E) -> Element,
) {
    let removed = old.difference(new).map(|entry| element(entry).key.into());
    transaction.delete_elements(set, &Vec::from_iter(removed));
    transaction.add_elements(set, &Vec::from_iter(new.difference(old).map(element)));
}

/// A set of addresses. The kernel needs one set for IPv4 and one for IPv6, which have these names.
#[derive(Clone, Copy, Debug)]
pub struct AddressSet(pub &'static str, pub &'static str);

impl AddressSet {
    pub fn name(self, family: IpFamily) -> &'static str {
        family.choose(self.0, self.1)
    }

    /// Adds the empty sets.
    pub fn define(self, transaction: &mut Transaction) {
        for family in IpFamily::ALL {
            transaction.add_set(self.name(family), Type::address(family));
        }
    }

    /// Deletes the addresses that only `old` has, and adds those that only `new` has.
    pub fn update(
        self,
        transaction: &mut Transaction,
        old: &BTreeSet<IpAddr>,
        new: &BTreeSet<IpAddr>,
    ) {
        for family in IpFamily::ALL {
            let only_in = |one: &BTreeSet<IpAddr>, other| -> Vec<Element> {
                one.difference(other)
                    .filter(|address| IpFamily::of(**address) == family)
                    .map(|address| Key::from(*address).into())
                    .collect()
            };
            transaction.delete_elements(self.name(family), &only_in(old, new));
            transaction.add_elements(self.name(family), &only_in(new, old));
        }
    }

    /// Reads the addresses from the kernel. A missing set has none.
    pub fn read(self, nft: &mut Handle, table: Table) -> netlink::Result<BTreeSet<IpAddr>> {
        let mut elements = nft.elements(table, self.0)?;
        elements.extend(nft.elements(table, self.1)?);
        Ok(elements.iter().filter_map(|it| it.key.address()).collect())
    }

    /// Like [`Self::read`], for a managed table.
    pub fn read_from(self, table: &mut impl ManagedTable) -> netlink::Result<BTreeSet<IpAddr>> {
        let keys = [table.keys(self.0)?, table.keys(self.1)?];
        Ok(keys.iter().flatten().filter_map(Key::address).collect())
    }
}
