//! What the operator has changed with `heddle names add` and `heddle names remove`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use names::{Origin, Record};
use serde::{Deserialize, Serialize};

use super::leases::LeaseNames;

/// The content of a file in `state_dir`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manual {
    /// These stay until they are removed, also if no container has the address.
    added: BTreeSet<(String, IpAddr)>,
    /// Names of running containers that are not published.
    removed: BTreeSet<(String, IpAddr)>,
}

impl Manual {
    pub const fn new() -> Self {
        Self {
            added: BTreeSet::new(),
            removed: BTreeSet::new(),
        }
    }

    /// Restores a removed name of a container, or else adds a record.
    pub fn add(&mut self, name: &str, address: IpAddr, leases: &LeaseNames) {
        let key = (name.to_owned(), address);
        self.removed.remove(&key);
        if !has_name(leases, name, address) {
            self.added.insert(key);
        }
    }

    /// Removes a name from one address or from all. Returns whether this node has such a record, or had it from a running container.
    pub fn remove(&mut self, name: &str, address: Option<IpAddr>, leases: &LeaseNames) -> bool {
        let is_meant =
            |other: &str, ip| other == name && address.is_none_or(|address| address == ip);
        let count = self.added.len();
        self.added.retain(|(other, ip)| !is_meant(other, *ip));
        let meant = of_containers(leases).filter(|record| is_meant(record.name, record.address));
        self.removed
            .extend(meant.map(|record| (name.to_owned(), record.address)));
        self.added.len() < count || self.removed.iter().any(|(other, ip)| is_meant(other, *ip))
    }

    /// Ends the removals whose containers are gone, so that they do not affect later ones. Returns whether there were any.
    pub fn expire(&mut self, leases: &LeaseNames) -> bool {
        let count = self.removed.len();
        self.removed
            .retain(|(name, address)| has_name(leases, name, *address));
        self.removed.len() < count
    }

    /// The records to publish.
    pub fn records<'a>(&'a self, leases: &'a LeaseNames) -> impl Iterator<Item = Record<'a>> {
        let added = self.added.iter().map(|(name, address)| Record {
            name,
            address: *address,
            origin: Origin::Manual,
        });
        of_containers(leases)
            .filter(|record| !self.is_removed(record))
            .chain(added)
    }

    /// The records of containers that are not published.
    pub fn removed<'a>(&'a self, leases: &'a LeaseNames) -> impl Iterator<Item = Record<'a>> {
        of_containers(leases).filter(|record| self.is_removed(record))
    }

    fn is_removed(&self, record: &Record) -> bool {
        self.removed
            .contains(&(record.name.to_owned(), record.address))
    }
}

fn has_name(leases: &LeaseNames, name: &str, address: IpAddr) -> bool {
    leases
        .get(&address)
        .is_some_and(|names| names.iter().any(|other| other == name))
}

fn of_containers(leases: &LeaseNames) -> impl Iterator<Item = Record<'_>> {
    leases.iter().flat_map(|(address, names)| {
        let origins = [Origin::Container]
            .into_iter()
            .chain(std::iter::repeat(Origin::Alias));
        names.iter().zip(origins).map(|(name, origin)| Record {
            name,
            address: *address,
            origin,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_ends_with_its_container() {
        let address = IpAddr::from([10, 32, 1, 2]);
        let leases = LeaseNames::from([(address, vec!["web".into()])]);
        let mut manual = Manual::default();
        assert!(!manual.remove("db", None, &leases));
        assert!(manual.remove("web", None, &leases));
        assert!(!manual.expire(&leases));
        assert_eq!(manual.records(&leases).count(), 0);
        assert!(manual.expire(&LeaseNames::new()));
        assert_eq!(manual.records(&leases).count(), 1);
    }
}
