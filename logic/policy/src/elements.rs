//! Set contents, and operations on them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::object::Protocol;

/// A set's contents. All elements belong to the set's address family.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Elements {
    /// Addresses of pods.
    Addresses(BTreeSet<IpAddr>),
    /// Pod addresses, each tagged with the number of one of the selectors that share the set.
    SharedAddresses(BTreeSet<(u32, IpAddr)>),
    /// Disjoint CIDRs. These never change: different CIDRs mean a differently named set.
    Networks(BTreeSet<IpNetwork>),
    /// Named ports of pods.
    Services(BTreeSet<PodPort>),
    /// Pods' named ports, each tagged with the number of one of the selectors that share the set.
    SharedServices(BTreeSet<(u32, PodPort)>),
}

/// A port of a pod: address, protocol and port number.
pub type PodPort = (IpAddr, Protocol, u16);

impl Elements {
    pub fn len(&self) -> usize {
        match self {
            Self::Addresses(elements) => elements.len(),
            Self::SharedAddresses(elements) => elements.len(),
            Self::Networks(elements) => elements.len(),
            Self::Services(elements) => elements.len(),
            Self::SharedServices(elements) => elements.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// An empty set of the same type.
    pub(crate) fn emptied(&self) -> Self {
        match self {
            Self::Addresses(_) => Self::Addresses(BTreeSet::new()),
            Self::SharedAddresses(_) => Self::SharedAddresses(BTreeSet::new()),
            Self::Networks(_) => Self::Networks(BTreeSet::new()),
            Self::Services(_) => Self::Services(BTreeSet::new()),
            Self::SharedServices(_) => Self::SharedServices(BTreeSet::new()),
        }
    }

    /// An empty shared set for the same kind of elements.
    pub(crate) fn shared(&self) -> Self {
        match self {
            Self::Services(_) => Self::SharedServices(BTreeSet::new()),
            _ => Self::SharedAddresses(BTreeSet::new()),
        }
    }

    /// The elements of one of the selectors that share the set; none if the set is not shared.
    pub(crate) fn of_selector(&self, number: u32) -> Vec<Element> {
        // The elements are sorted by the selector's number, so a selector's range begins at its
        // lowest possible element.
        let lowest_address = IpAddr::from([0; 4]);
        match self {
            Self::SharedAddresses(elements) => {
                let first = (number, lowest_address);
                elements
                    .range(first..)
                    .take_while(|(owner, _)| *owner == number)
                    .map(|(_, address)| Element::Address(*address))
                    .collect()
            }
            Self::SharedServices(elements) => {
                let first = (number, (lowest_address, Protocol::Tcp, 0));
                elements
                    .range(first..)
                    .take_while(|(owner, _)| *owner == number)
                    .map(|(_, service)| Element::Service(*service))
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    /// Adds or removes an element. `number` identifies the selector in a shared set. Returns
    /// whether the set changed.
    pub(crate) fn set(
        &mut self,
        number: Option<u32>,
        element: Element,
        presence: Presence,
    ) -> bool {
        fn set<T: Ord>(elements: &mut BTreeSet<T>, element: T, presence: Presence) -> bool {
            if presence == Presence::Present {
                elements.insert(element)
            } else {
                elements.remove(&element)
            }
        }
        // A set of networks never changes, and no caller passes an element of the wrong type for
        // the set.
        match (self, element, number) {
            (Self::Addresses(elements), Element::Address(address), None) => {
                set(elements, address, presence)
            }
            (Self::SharedAddresses(elements), Element::Address(address), Some(number)) => {
                set(elements, (number, address), presence)
            }
            (Self::Services(elements), Element::Service(service), None) => {
                set(elements, service, presence)
            }
            (Self::SharedServices(elements), Element::Service(service), Some(number)) => {
                set(elements, (number, service), presence)
            }
            _ => false,
        }
    }

    /// Adds the element if it is missing, and removes it otherwise.
    pub(crate) fn toggle(&mut self, number: Option<u32>, element: Element) {
        let was_added = self.set(number, element, Presence::Present);
        if !was_added {
            self.set(number, element, Presence::Absent);
        }
    }

    /// Whether the set contains an element. `number` identifies the selector in a shared set.
    pub(crate) fn contains(&self, number: Option<u32>, element: Element) -> bool {
        match (self, element, number) {
            (Self::Addresses(elements), Element::Address(address), None) => {
                elements.contains(&address)
            }
            (Self::SharedAddresses(elements), Element::Address(address), Some(number)) => {
                elements.contains(&(number, address))
            }
            (Self::Networks(networks), Element::Address(address), None) => {
                networks.iter().any(|network| network.contains(address))
            }
            (Self::Services(elements), Element::Service(service), None) => {
                elements.contains(&service)
            }
            (Self::SharedServices(elements), Element::Service(service), Some(number)) => {
                elements.contains(&(number, service))
            }
            _ => false,
        }
    }

    /// Applies a set operation to two sets of the same type. If the types differ, returns a copy of
    /// `self`.
    pub(crate) fn combine(&self, operation: Operation, other: &Self) -> Self {
        fn combine<T: Ord + Copy>(
            operation: Operation,
            a: &BTreeSet<T>,
            b: &BTreeSet<T>,
        ) -> BTreeSet<T> {
            match operation {
                Operation::Intersection => a & b,
                Operation::Difference => a - b,
                Operation::SymmetricDifference => a ^ b,
            }
        }
        match (self, other) {
            (Self::Addresses(a), Self::Addresses(b)) => Self::Addresses(combine(operation, a, b)),
            (Self::SharedAddresses(a), Self::SharedAddresses(b)) => {
                Self::SharedAddresses(combine(operation, a, b))
            }
            (Self::Networks(a), Self::Networks(b)) => Self::Networks(combine(operation, a, b)),
            (Self::Services(a), Self::Services(b)) => Self::Services(combine(operation, a, b)),
            (Self::SharedServices(a), Self::SharedServices(b)) => {
                Self::SharedServices(combine(operation, a, b))
            }
            _ => self.clone(),
        }
    }
}

/// An element that belongs to a pod or node.
#[derive(Clone, Copy, Debug)]
pub enum Element {
    Address(IpAddr),
    Service(PodPort),
}

impl Element {
    pub fn address(&self) -> IpAddr {
        match self {
            Self::Address(address) | Self::Service((address, ..)) => *address,
        }
    }
}

/// Whether an element belongs in a set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Present,
    Absent,
}

impl Presence {
    pub fn present_if(condition: bool) -> Self {
        if condition {
            Self::Present
        } else {
            Self::Absent
        }
    }
}

#[derive(Clone, Copy)]
pub enum Operation {
    Intersection,
    Difference,
    SymmetricDifference,
}
