//! The sets of the table, and the encoding of the compiler's elements.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use netlink::nft::{self, DataMap, DynamicMap, IpFamily, Key, Transaction, Type, Value};
use services::{Element, Frontend, Group, Protocol};

use crate::nft::Operation;

/// The size of the affinity map. When it is full, new clients get no affinity.
const MAX_AFFINITIES: u32 = 262_144;
/// The number of elements that are encoded together.
const BATCH: usize = 1000;

/// A set or map, which exists for each address family. [`Element`] describes the contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Set {
    Frontends,
    Slots(Group),
    Sizes(Group),
    Rejected,
    Special,
    LocalPolicy,
    Masqueraded,
    Sticky,
    Timeouts,
    Restricted,
    Sources,
    Addresses,
    Announced,
    Hairpins,
    /// Maps a frontend and client to an endpoint. Only rules add elements.
    Affinity,
}

impl Set {
    /// The sets that hold the compiler's elements: all but [`Set::Affinity`].
    pub const COMPILED: [Self; 16] = [
        Self::Frontends,
        Self::Slots(Group::Main),
        Self::Slots(Group::Local),
        Self::Sizes(Group::Main),
        Self::Sizes(Group::Local),
        Self::Rejected,
        Self::Special,
        Self::LocalPolicy,
        Self::Masqueraded,
        Self::Sticky,
        Self::Timeouts,
        Self::Restricted,
        Self::Sources,
        Self::Addresses,
        Self::Announced,
        Self::Hairpins,
    ];

    pub fn name(self, family: IpFamily) -> String {
        let base = match self {
            Self::Frontends => "frontends",
            Self::Slots(Group::Main) => "endpoints",
            Self::Slots(Group::Local) => "local-endpoints",
            Self::Sizes(Group::Main) => "sizes",
            Self::Sizes(Group::Local) => "local-sizes",
            Self::Rejected => "rejected",
            Self::Special => "special",
            Self::LocalPolicy => "local-policy",
            Self::Masqueraded => "masqueraded",
            Self::Sticky => "sticky",
            Self::Timeouts => "timeouts",
            Self::Restricted => "restricted",
            Self::Sources => "sources",
            Self::Addresses => "addresses",
            Self::Announced => "announced",
            Self::Hairpins => "hairpins",
            Self::Affinity => "affinity",
        };
        format!("{base}{}", family.choose(4, 6))
    }

    fn key_type(self, family: IpFamily) -> Type {
        match self {
            Self::Slots(_) => family.choose(Type::Ipv4ServiceSlot, Type::Ipv6ServiceSlot),
            Self::Sizes(_) | Self::Timeouts => {
                family.choose(Type::Ipv4ServiceNumbered, Type::Ipv6ServiceNumbered)
            }
            Self::Sources => family.choose(
                Type::Ipv4ServiceClientNumbered,
                Type::Ipv6ServiceClientNumbered,
            ),
            Self::Affinity => family.choose(Type::Ipv4ServiceClient, Type::Ipv6ServiceClient),
            Self::Addresses | Self::Announced => Type::address(family),
            Self::Hairpins => family.choose(Type::Ipv4Pair, Type::Ipv6Pair),
            _ => family.choose(Type::Ipv4Service, Type::Ipv6Service),
        }
    }
}

/// Adds all sets, without elements.
pub(super) fn declare(transaction: &mut Transaction) {
    for family in IpFamily::ALL {
        let value = family.choose(Type::Ipv4AddressPort, Type::Ipv6AddressPort);
        for set in Set::COMPILED.into_iter().chain([Set::Affinity]) {
            let name = &set.name(family);
            let key = set.key_type(family);
            let map = DataMap { name, key, value };
            match set {
                Set::Slots(_) => transaction.add_map(&map),
                Set::Affinity => transaction.add_dynamic_map(&DynamicMap {
                    map,
                    size: MAX_AFFINITIES,
                }),
                _ => transaction.add_set(name, key),
            }
        }
    }
}

/// An element in the kernel's encoding, with its set.
pub(super) type Encoded = ((Set, IpFamily), nft::Element);

/// Adds or deletes elements, in batches for each set.
pub(super) fn change(
    transaction: &mut Transaction,
    operation: Operation,
    elements: impl IntoIterator<Item = Encoded>,
) {
    let mut write = |(set, family): (Set, IpFamily), batch: &[nft::Element]| match operation {
        Operation::Add => transaction.add_elements(&set.name(family), batch),
        Operation::Delete => transaction.delete_elements(&set.name(family), batch),
    };
    let mut batches: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (set, mut element) in elements {
        if operation == Operation::Delete {
            // A deletion names only the key.
            element.value = None;
        }
        let batch = batches.entry(set).or_default();
        batch.push(element);
        if batch.len() == BATCH {
            write(set, &std::mem::take(batch));
        }
    }
    for (set, batch) in batches {
        write(set, &batch);
    }
}

/// Encodes elements, and leaves out the parameters.
pub(super) fn encode_all(
    elements: impl IntoIterator<Item = Element>,
) -> impl Iterator<Item = Encoded> {
    elements.into_iter().filter_map(encode)
}

/// Encodes an element for the kernel. Returns `None` for a parameter, which is part of the rules.
/// The key's parts are in the same order as in the set's type.
pub(super) fn encode(element: Element) -> Option<Encoded> {
    // An element without a value, in the set for the family of `address`.
    let entry = |set: Set, address: IpAddr, key: Key| -> Encoded {
        ((set, IpFamily::of(address)), key.into())
    };
    let plain = |set: Set, frontend: Frontend| entry(set, frontend.address, frontend_key(frontend));
    let numbered = |set: Set, frontend: Frontend, number: u32| {
        entry(
            set,
            frontend.address,
            frontend_key(frontend).numbered(number),
        )
    };
    Some(match element {
        Element::Frontend(frontend) => plain(Set::Frontends, frontend),
        Element::Slot(group, frontend, index, endpoint) => {
            let (set, mut slot) = numbered(Set::Slots(group), frontend, index);
            slot.value = Some(Value::AddressPort(endpoint.ip(), endpoint.port()));
            (set, slot)
        }
        Element::Size(group, frontend, size) => numbered(Set::Sizes(group), frontend, size),
        Element::Rejected(frontend) => plain(Set::Rejected, frontend),
        Element::Special(frontend) => plain(Set::Special, frontend),
        Element::LocalPolicy(frontend) => plain(Set::LocalPolicy, frontend),
        Element::Masqueraded(frontend) => plain(Set::Masqueraded, frontend),
        Element::Sticky(frontend) => plain(Set::Sticky, frontend),
        Element::Timeout(frontend, seconds) => numbered(Set::Timeouts, frontend, seconds),
        Element::Restricted(frontend) => plain(Set::Restricted, frontend),
        Element::Source(frontend, range) => {
            let key = frontend_key(frontend)
                .with_address(range.network())
                .numbered(range.prefix().into());
            entry(Set::Sources, frontend.address, key)
        }
        Element::Address(address) => entry(Set::Addresses, address, address.into()),
        Element::Announced(address) => entry(Set::Announced, address, address.into()),
        Element::Hairpin(address) => entry(Set::Hairpins, address, Key::pair(address)),
        Element::Parameter(_) => return None,
    })
}

/// The address, protocol and port of a frontend, with which the keys of most sets begin.
pub(super) fn frontend_key(frontend: Frontend) -> Key {
    Key::service_at(frontend.address, frontend.protocol.number(), frontend.port)
}

/// The frontend of a key that has no other parts.
pub(super) fn decode_frontend(key: &Key) -> Option<Frontend> {
    let (address, protocol, port) = key.as_service()?;
    Some(Frontend {
        address: address?,
        protocol: Protocol::from_number(protocol)?,
        port,
    })
}

/// An element of [`Set::Affinity`], which pins a frontend's client to an endpoint.
pub(super) struct Affinity {
    pub frontend: Frontend,
    pub client: IpAddr,
    pub endpoint: SocketAddr,
}

/// `None` if the element does not have the form of an affinity.
pub(super) fn decode_affinity(element: &nft::Element, family: IpFamily) -> Option<Affinity> {
    let (key, client) = element.key.split_address(family)?;
    Some(Affinity {
        frontend: decode_frontend(&key)?,
        client,
        endpoint: decode_endpoint(element)?,
    })
}

/// The value of a slot or of an affinity.
pub(super) fn decode_endpoint(element: &nft::Element) -> Option<SocketAddr> {
    match element.value {
        Some(Value::AddressPort(address, port)) => Some(SocketAddr::new(address, port)),
        _ => None,
    }
}
