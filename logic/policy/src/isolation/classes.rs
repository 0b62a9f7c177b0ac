//! Finds the *open pairs*: two addresses, at least one of them local, that the rules let connect to
//! each other on every port.
//!
//! Addresses with the same networks form a *class*, and a pair is open if its two classes are.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;

use base::PortList;
use ipnetwork::IpNetwork;

use super::Resident;

/// The number of a class. It is never reused.
pub type Class = u32;
/// The class of all addresses that are no residents. It is open to itself.
pub const DEFAULT_CLASS: Class = 0;

/// What a copy of the open pairs needs to catch up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PairChanges {
    /// The new class of each address that has changed.
    pub classes: BTreeMap<IpAddr, Class>,
    /// All open pairs of classes, each in ascending order; `None` if no resident has changed.
    pub pairs: Option<BTreeSet<[Class; 2]>>,
    /// The subnets of the nodes that are unaware of a local resident. Their addresses belong to no
    /// open pair.
    pub unaware_subnets: Vec<IpNetwork>,
}

/// What the addresses of a class have in common. `None` stands for the default network.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Membership {
    networks: BTreeSet<Option<String>>,
    attached: BTreeSet<Option<String>>,
    is_local: bool,
}

#[derive(Debug, Default)]
pub(super) struct Classes {
    /// Each address shares its key with `numbers`, so an unused key has a single owner.
    addresses: BTreeMap<IpAddr, Arc<Membership>>,
    numbers: BTreeMap<Arc<Membership>, Class>,
    last_number: Class,
    changed: BTreeMap<IpAddr, Class>,
}

impl Classes {
    pub fn set_resident(&mut self, address: IpAddr, resident: Option<&Resident>) {
        let Some(resident) = resident else {
            self.addresses.remove(&address);
            self.changed.insert(address, DEFAULT_CLASS);
            return;
        };
        let entry = self.numbers.entry(Arc::new(Membership::of(resident)));
        self.addresses.insert(address, Arc::clone(entry.key()));
        let class = entry.or_insert_with(|| {
            self.last_number += 1;
            self.last_number
        });
        self.changed.insert(address, *class);
    }

    /// The classes and pairs since the last call. `lists` has the networks that restrict their
    /// ports.
    pub fn take_changes(&mut self, lists: &BTreeMap<String, PortList>) -> PairChanges {
        if self.changed.is_empty() {
            return PairChanges::default();
        }
        self.numbers
            .retain(|membership, _| Arc::strong_count(membership) > 1);
        let default = Membership {
            networks: [None].into(),
            attached: [None].into(),
            is_local: true,
        };
        let residents = self
            .numbers
            .iter()
            .map(|(membership, class)| (&**membership, *class));
        let all = residents.chain([(&default, DEFAULT_CLASS)]);
        let mut pairs = BTreeSet::new();
        for (local, one) in all.clone().filter(|(membership, _)| membership.is_local) {
            for (membership, other) in all.clone() {
                if local.reaches(membership, lists) && membership.reaches(local, lists) {
                    pairs.insert([one.min(other), one.max(other)]);
                }
            }
        }
        PairChanges {
            classes: mem::take(&mut self.changed),
            pairs: Some(pairs),
            ..PairChanges::default()
        }
    }
}

impl Membership {
    fn of(resident: &Resident) -> Self {
        let names = |others: &[String], has_default: bool| {
            let others = others.iter().cloned().map(Some);
            others.chain(has_default.then_some(None)).collect()
        };
        Self {
            networks: names(&resident.networks, resident.is_in_default),
            attached: names(&resident.attached, resident.is_attached_to_default),
            is_local: resident.is_local,
        }
    }

    /// Whether these addresses may connect to every port of `server`.
    fn reaches(&self, server: &Self, lists: &BTreeMap<String, PortList>) -> bool {
        let mut common = self.networks.intersection(&server.attached);
        common.any(|name| name.as_ref().is_none_or(|name| !lists.contains_key(name)))
    }
}
