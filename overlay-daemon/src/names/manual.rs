//! What the operator has changed with `heddle names add` and `heddle names remove`.
//!
//! The names of containers come from their leases, as `LeaseNames`. The operator can add further
//! names, and hide those of running containers.

use std::collections::BTreeSet;
use std::net::IpAddr;

use names::{Origin, Record};
use serde::{Deserialize, Serialize};

use super::leases::{LeaseNames, Leases};

/// The content of a file in `state_dir`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ManualNames {
    /// The names that the operator has added. A name that is not in `bound` stays until the
    /// operator removes it, even if no container has its address.
    added: BTreeSet<(String, IpAddr)>,
    /// The added names that are tied to a container, each with the container's id. Such a name
    /// expires when the container loses the address.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    bound: BTreeSet<(String, IpAddr, String)>,
    /// Names of running containers that are not published.
    removed: BTreeSet<(String, IpAddr)>,
}

impl ManualNames {
    pub const fn new() -> Self {
        Self {
            added: BTreeSet::new(),
            bound: BTreeSet::new(),
            removed: BTreeSet::new(),
        }
    }

    /// Adds a name for `address`. If the operator had removed that name from a container, this only
    /// undoes the removal. If `owner` is given, an added name expires when that container loses the
    /// address.
    pub fn add(
        &mut self,
        name: &str,
        address: IpAddr,
        owner: Option<&String>,
        leases: &LeaseNames,
    ) {
        let key = (name.to_owned(), address);
        self.removed.remove(&key);
        if has_name(leases, name, address) {
            return;
        }
        self.added.insert(key);
        self.bound
            .retain(|bound| (&*bound.0, bound.1) != (name, address));
        if let Some(owner) = owner {
            self.bound.insert((name.to_owned(), address, owner.clone()));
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
        self.bound
            .retain(|(name, address, _)| !is_selected(name, *address));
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

    /// Forgets the operator's changes for containers that are gone, so that the changes don't
    /// affect later containers. Returns whether anything was forgotten.
    pub fn expire(&mut self, leases: &Leases) -> bool {
        let count = self.removed.len() + self.bound.len();
        self.removed
            .retain(|(name, address)| has_name(&leases.names, name, *address));
        self.bound.retain(|(name, address, owner)| {
            let is_current = has_owner(leases, *address, owner);
            if !is_current {
                self.added.remove(&(name.clone(), *address));
            }
            is_current
        });
        self.removed.len() + self.bound.len() < count
    }

    /// The records to publish.
    pub fn records<'a>(&'a self, leases: &'a Leases) -> impl Iterator<Item = Record<'a>> {
        let ended: BTreeSet<(&String, &IpAddr)> = self
            .bound
            .iter()
            .filter(|(_, address, owner)| !has_owner(leases, *address, owner))
            .map(|(name, address, _)| (name, address))
            .collect();
        let added = self
            .added
            .iter()
            .filter(move |(name, address)| !ended.contains(&(name, address)))
            .map(|(name, address)| Record {
                name,
                address: *address,
                origin: Origin::Manual,
            });
        records_of_containers(&leases.names)
            .filter(|record| !self.is_removed(record))
            .chain(added)
    }

    /// The records of containers that are not published.
    pub fn removed<'a>(&'a self, leases: &'a LeaseNames) -> impl Iterator<Item = Record<'a>> {
        records_of_containers(leases).filter(|record| self.is_removed(record))
    }

    fn is_removed(&self, record: &Record) -> bool {
        let key = || (record.name.to_owned(), record.address);
        !self.removed.is_empty() && self.removed.contains(&key())
    }
}

fn has_owner(leases: &Leases, address: IpAddr, owner: &String) -> bool {
    leases.owners.get(&address) == Some(owner)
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

    const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 32, 1, 2));

    fn leased_to(container: &str) -> Leases {
        Leases {
            names: [(ADDRESS, vec![container.into()])].into(),
            owners: [(ADDRESS, container.into())].into(),
            ..Leases::default()
        }
    }

    #[test]
    fn a_removed_name_returns_once_its_container_is_gone() {
        let leases = leased_to("web");
        let mut manual = ManualNames::default();
        assert!(!manual.remove("db", None, &leases.names));
        assert!(manual.remove("web", None, &leases.names));
        assert!(!manual.expire(&leases));
        assert_eq!(manual.records(&leases).count(), 0);
        assert!(manual.expire(&Leases::default()));
        assert_eq!(manual.records(&leases).count(), 1);
    }

    #[test]
    fn a_name_for_a_container_ends_with_its_lease() {
        let (db, stranger) = (leased_to("db"), leased_to("job"));
        let names = |manual: &ManualNames, leases| {
            Vec::from_iter(manual.records(leases).map(|record| record.name.to_owned()))
        };
        let mut manual = ManualNames::default();
        manual.add("billing", ADDRESS, db.owners.get(&ADDRESS), &db.names);
        manual.add("fixed", ADDRESS, None, &db.names);
        assert!(!manual.expire(&db));
        assert_eq!(names(&manual, &db), ["db", "billing", "fixed"]);
        assert_eq!(names(&manual, &stranger), ["job", "fixed"]);
        assert!(manual.expire(&stranger));
        assert_eq!(names(&manual, &db), ["db", "fixed"]);
    }
}
