//! Content of sets.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::object::Protocol;

/// The content of a set. All elements have the family of the set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Elements {
    /// Addresses of pods.
    Addresses(BTreeSet<IpAddr>),
    /// Addresses of pods, with the numbers of the selectors that share the set.
    SharedAddresses(BTreeSet<(u32, IpAddr)>),
    /// Disjoint CIDRs. They change only together with the name of the set.
    Networks(BTreeSet<IpNetwork>),
    /// Named ports of pods.
    Services(BTreeSet<Service>),
    /// Named ports of pods, with the numbers of the selectors that share the set.
    SharedServices(BTreeSet<(u32, Service)>),
}

/// A port of a pod.
pub type Service = (IpAddr, Protocol, u16);

impl Elements {
    /// Number of elements.
    pub fn len(&self) -> usize {
        match self {
            Self::Addresses(elements) => elements.len(),
            Self::SharedAddresses(elements) => elements.len(),
            Self::Networks(elements) => elements.len(),
            Self::Services(elements) => elements.len(),
            Self::SharedServices(elements) => elements.len(),
        }
    }

    /// Whether there is no element.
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

    /// The same type of elements for a set that selectors share.
    pub(crate) fn shared(&self) -> Self {
        match self {
            Self::Services(_) => Self::SharedServices(BTreeSet::new()),
            _ => Self::SharedAddresses(BTreeSet::new()),
        }
    }

    /// The elements of one of the selectors that share the set.
    pub(crate) fn of_selector(&self, number: u32) -> Vec<Element> {
        match self {
            Self::SharedAddresses(elements) => {
                let first = (number, IpAddr::from([0; 4]));
                let elements = elements.range(first..);
                elements
                    .take_while(|(owner, _)| *owner == number)
                    .map(|(_, address)| Element::Address(*address))
                    .collect()
            }
            Self::SharedServices(elements) => {
                let first = (number, (IpAddr::from([0; 4]), Protocol::Tcp, 0));
                let elements = elements.range(first..);
                elements
                    .take_while(|(owner, _)| *owner == number)
                    .map(|(_, service)| Element::Service(*service))
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    /// Adds or removes an element, with the number of its selector in a shared set. Returns whether this changed the set.
    pub(crate) fn set(&mut self, number: Option<u32>, element: Element, is_present: bool) -> bool {
        fn set<T: Ord>(elements: &mut BTreeSet<T>, element: T, is_present: bool) -> bool {
            if is_present {
                elements.insert(element)
            } else {
                elements.remove(&element)
            }
        }
        match (self, element, number) {
            (Self::Addresses(elements), Element::Address(address), None) => {
                set(elements, address, is_present)
            }
            (Self::SharedAddresses(elements), Element::Address(address), Some(number)) => {
                set(elements, (number, address), is_present)
            }
            (Self::Services(elements), Element::Service(service), None) => {
                set(elements, service, is_present)
            }
            (Self::SharedServices(elements), Element::Service(service), Some(number)) => {
                set(elements, (number, service), is_present)
            }
            _ => false,
        }
    }

    /// Whether the set contains an element, with the number of its selector in a shared set.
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

    /// Combines two sets of the same type.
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
    Service(Service),
}

impl Element {
    pub fn address(&self) -> IpAddr {
        match self {
            Self::Address(address) | Self::Service((address, ..)) => *address,
        }
    }
}

#[derive(Clone, Copy)]
pub enum Operation {
    Intersection,
    Difference,
    SymmetricDifference,
}
