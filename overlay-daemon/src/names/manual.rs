//! What the operator has changed with `heddle names add` and `heddle names remove`.
//!
//! The names of containers come from their leases, as `LeaseNames`. The operator can add further
//! names, and hide those of running containers.

use std::collections::BTreeSet;
use std::net::IpAddr;

use names::{Origin, Record};
use serde::{Deserialize, Serialize};

use super::leases::LeaseNames;

/// The content of a file in `state_dir`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ManualNames {
    /// Added names. They stay until removed, even if no container has the address.
    added: BTreeSet<(String, IpAddr)>,
    /// Names of running containers that are not published.
    removed: BTreeSet<(String, IpAddr)>,
}

impl ManualNames {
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

    /// Removes a name from one address, or from all if `address` is `None`. Returns whether this
    /// node has such a record, or had it from a running container.
    pub fn remove(&mut self, name: &str, address: Option<IpAddr>, leases: &LeaseNames) -> bool {
        let is_selected = |other_name: &str, other_address: IpAddr| {
            other_name == name && address.is_none_or(|address| address == other_address)
        };
        let count_before = self.added.len();
        self.added
            .retain(|(name, address)| !is_selected(name, *address));
        let was_added = self.added.len() < count_before;

        for record in records_of_containers(leases) {
            if is_selected(record.name, record.address) {
                self.removed.insert((name.to_owned(), record.address));
            }
        }
        let is_name_of_container = self
            .removed
            .iter()
            .any(|(name, address)| is_selected(name, *address));
        was_added || is_name_of_container
    }

    /// Forgets removals whose containers are gone, so that they don't affect later containers.
    /// Returns whether there were any.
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
        records_of_containers(leases)
            .filter(|record| !self.is_removed(record))
            .chain(added)
    }

    /// The records of containers that are not published.
    pub fn removed<'a>(&'a self, leases: &'a LeaseNames) -> impl Iterator<Item = Record<'a>> {
        records_of_containers(leases).filter(|record| self.is_removed(record))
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

/// The records for the leases' names. Each lease's first name is the container name, and the rest
/// are aliases.
fn records_of_containers(leases: &LeaseNames) -> impl Iterator<Item = Record<'_>> {
    leases.iter().flat_map(|(address, names)| {
        names.iter().enumerate().map(|(position, name)| Record {
            name,
            address: *address,
            origin: if position == 0 {
                Origin::Container
            } else {
                Origin::Alias
            },
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_name_returns_once_its_container_is_gone() {
        let address = IpAddr::from([10, 32, 1, 2]);
        let leases = LeaseNames::from([(address, vec!["web".into()])]);
        let mut manual = ManualNames::default();
        assert!(!manual.remove("db", None, &leases));
        assert!(manual.remove("web", None, &leases));
        assert!(!manual.expire(&leases));
        assert_eq!(manual.records(&leases).count(), 0);
        assert!(manual.expire(&LeaseNames::new()));
        assert_eq!(manual.records(&leases).count(), 1);
    }
}
