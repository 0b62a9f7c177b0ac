//! Maps from which the reader of logged packets learns their destinations before NAT.
//!
//! nflog can attach the conntrack entry only with `CONFIG_NETFILTER_NETLINK_GLUE_CT`, and the entry of a refused packet is never inserted,
//! so that it cannot be queried. `nft` 1.0.6 aborts when it loads a rule that stores a key or value of more than 16 bytes. The key is
//! therefore an [excerpt](Headers::excerpt) of the packet, and IPv6 has separate maps for address and port.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use netlink::nflog::Headers;
use netlink::nft::KeyPart::{self, Excerpt, OriginalDestination, OriginalPort};
use netlink::nft::{
    Concatenation, DataMap, DynamicMap, Expr, Handle, IpFamily, Key, Table, Transaction, Type,
};

/// The reader normally needs 20 ms.
const TIMEOUT: Duration = Duration::from_secs(3);

struct Map {
    name: &'static str,
    key: Type,
    value: Type,
    parts: &'static [KeyPart],
}

const IPV4: &[Map] = &[Map {
    name: "destinations4",
    key: Type::ExcerptToIpv4,
    value: Type::Ipv4AddressPort,
    parts: &[OriginalDestination, OriginalPort],
}];
const IPV6: &[Map] = &[
    Map {
        name: "destinations6",
        key: Type::ExcerptToIpv6,
        value: Type::Ipv6Address,
        parts: &[OriginalDestination],
    },
    Map {
        name: "destination_ports6",
        key: Type::ExcerptToPort,
        value: Type::Port,
        parts: &[OriginalPort],
    },
];

/// Adds the maps, each for this many packets.
pub fn add_maps(transaction: &mut Transaction, size: u32) {
    for &Map {
        name, key, value, ..
    } in IPV4.iter().chain(IPV6)
    {
        let map = DataMap { name, key, value };
        transaction.add_dynamic_map(&DynamicMap { map, size });
    }
}

/// The rules that store the original destination of a packet. They have no verdict.
pub fn rules() -> impl Iterator<Item = Expr> {
    IpFamily::ALL.into_iter().flat_map(|family| {
        let key = Concatenation::new(family, &[Excerpt]);
        let maps = family.choose(IPV4, IPV6);
        Headers::PROTOCOLS_WITH_PORTS.map(|protocol| {
            let stores = maps
                .iter()
                .map(|map| key.record(map.name, map.parts, TIMEOUT));
            stores.fold(Expr::destination_ports(protocol, 0, u16::MAX), Expr::then)
        })
    })
}

/// The destination that the client of a logged packet has used; `None` if it is the packet's own, or unknown.
pub fn original(nft: &mut Handle, table: Table, packet: &Headers) -> Option<SocketAddr> {
    let (key, own) = (
        Key::from(IpAddr::from(packet.excerpt?)),
        (packet.destination, packet.port?),
    );
    let family = IpFamily::of(packet.source);
    let mut bytes = Vec::new();
    for map in family.choose(IPV4, IPV6) {
        bytes.extend(nft.value_bytes(table, map.name, &key).ok()??);
    }
    let (address, port) = match family {
        IpFamily::Ipv4 => bytes
            .split_first_chunk::<4>()
            .map(|(address, rest)| (IpAddr::from(*address), rest))?,
        IpFamily::Ipv6 => bytes
            .split_first_chunk::<16>()
            .map(|(address, rest)| (IpAddr::from(*address), rest))?,
    };
    let original = (address, u16::from_be_bytes(*port.first_chunk()?));
    (original != own).then(|| original.into())
}
