//! The sets of the table, and the encoding of the compiler's elements.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use netlink::nft::{self, DataMap, DynamicMap, IpFamily, Key, Transaction, Type, Value};
use services::{Element, Frontend, Group, Protocol};

/// When the map is full, further clients have no affinity.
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
    /// From frontend and client to endpoint. Only rules add elements.
    Affinity,
}

/// What a transaction does with elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Add,
    Delete,
}

impl Set {
    /// Those with the compiler's elements.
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

    fn key(self, family: IpFamily) -> Type {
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
            let (name, key) = (&set.name(family), set.key(family));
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
        element.value.take_if(|_| operation == Operation::Delete);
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

/// `None` for a parameter, which is part of the rules.
pub(super) fn encode(element: Element) -> Option<Encoded> {
    let of = |set, frontend: Frontend| {
        (
            set,
            frontend.address,
            Key::service_at(frontend.address, frontend.protocol.number(), frontend.port),
        )
    };
    let numbered =
        |(set, address, key): (Set, IpAddr, Key), number| (set, address, key.numbered(number));
    let (set, address, key) = match element {
        Element::Frontend(frontend) => of(Set::Frontends, frontend),
        Element::Slot(group, frontend, index, _) => {
            numbered(of(Set::Slots(group), frontend), index)
        }
        Element::Size(group, frontend, size) => numbered(of(Set::Sizes(group), frontend), size),
        Element::Rejected(frontend) => of(Set::Rejected, frontend),
        Element::Special(frontend) => of(Set::Special, frontend),
        Element::LocalPolicy(frontend) => of(Set::LocalPolicy, frontend),
        Element::Masqueraded(frontend) => of(Set::Masqueraded, frontend),
        Element::Sticky(frontend) => of(Set::Sticky, frontend),
        Element::Timeout(frontend, seconds) => numbered(of(Set::Timeouts, frontend), seconds),
        Element::Restricted(frontend) => of(Set::Restricted, frontend),
        Element::Source(frontend, range) => {
            let (set, address, key) = of(Set::Sources, frontend);
            (
                set,
                address,
                key.with_address(range.network())
                    .numbered(range.prefix().into()),
            )
        }
        Element::Address(address) => (Set::Addresses, address, address.into()),
        Element::Announced(address) => (Set::Announced, address, address.into()),
        Element::Hairpin(address) => (Set::Hairpins, address, Key::pair(address)),
        Element::Parameter(_) => return None,
    };
    let value = match element {
        Element::Slot(.., endpoint) => Some(Value::AddressPort(endpoint.ip(), endpoint.port())),
        _ => None,
    };
    Some((
        (set, IpFamily::of(address)),
        nft::Element {
            key,
            value,
            comment: None,
        },
    ))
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

/// The frontend, the client and the endpoint of an element of [`Set::Affinity`].
pub(super) fn decode_affinity(
    element: &nft::Element,
    family: IpFamily,
) -> Option<(Frontend, IpAddr, SocketAddr)> {
    let (key, client) = element.key.split_address(family)?;
    let Some(Value::AddressPort(address, port)) = element.value else {
        return None;
    };
    Some((
        decode_frontend(&key)?,
        client,
        SocketAddr::new(address, port),
    ))
}
