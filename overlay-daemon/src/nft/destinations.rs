//! nftables maps that record each logged packet's destination before NAT, for the log reader to
//! look up.
//!
//! We can't use conntrack for this: nflog only attaches the conntrack entry with
//! `CONFIG_NETFILTER_NETLINK_GLUE_CT`, and a refused packet's entry is never inserted, so it can't
//! be queried either.
//!
//! `nft` 1.0.6 aborts when it loads a rule that stores a key or value longer than 16 bytes. The key
//! is therefore an [excerpt](Headers::excerpt) of the packet, and IPv6 has separate maps for the
//! address and the port.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use netlink::nflog::Headers;
use netlink::nft::KeyPart::{self, Excerpt, OriginalDestination, OriginalPort};
use netlink::nft::{
    Concatenation, DataMap, DynamicMap, Expr, Handle, IpFamily, Key, Table, Transaction, Type,
};
use tracing::debug;

/// How long a destination stays in a map. The reader normally needs 20 ms.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Maps a packet's excerpt to all or part of its original destination.
struct DestinationMap {
    name: &'static str,
    key: Type,
    value: Type,
    /// What the value consists of.
    parts: &'static [KeyPart],
}

// Concatenating the values from a family's maps, in this order, yields the address and then the
// port.
const IPV4: &[DestinationMap] = &[DestinationMap {
    name: "destinations4",
    key: Type::ExcerptToIpv4,
    value: Type::Ipv4AddressPort,
    parts: &[OriginalDestination, OriginalPort],
}];
const IPV6: &[DestinationMap] = &[
    DestinationMap {
        name: "destinations6",
        key: Type::ExcerptToIpv6,
        value: Type::Ipv6Address,
        parts: &[OriginalDestination],
    },
    DestinationMap {
        name: "destination_ports6",
        key: Type::ExcerptToPort,
        value: Type::Port,
        parts: &[OriginalPort],
    },
];

/// Adds the maps, each with room for `size` packets.
pub fn add_maps(transaction: &mut Transaction, size: u32) {
    for definition in IPV4.iter().chain(IPV6) {
        let map = DataMap {
            name: definition.name,
            key: definition.key,
            value: definition.value,
        };
        transaction.add_dynamic_map(&DynamicMap { map, size });
    }
}

/// The rules that store the original destination of a packet, one for each family and protocol.
/// They have no verdict.
pub fn rules() -> impl Iterator<Item = Expr> {
    IpFamily::ALL.into_iter().flat_map(|family| {
        Headers::PROTOCOLS_WITH_PORTS.map(|protocol| storing_rule(family, protocol))
    })
}

/// The rule that writes to all maps of a family, for the packets of one protocol.
fn storing_rule(family: IpFamily, protocol: u8) -> Expr {
    let key = Concatenation::new(family, &[Excerpt]);
    // Use the full port range to match every packet of this protocol.
    let mut rule = Expr::destination_ports(protocol, 0, u16::MAX);
    for map in family.choose(IPV4, IPV6) {
        rule = rule.then(key.record(map.name, map.parts, TIMEOUT));
    }
    rule
}

/// Returns the destination that the client originally addressed. Returns `None` if it is unknown,
/// or the same as the logged packet's destination.
pub fn original(nft: &mut Handle, table: Table, packet: &Headers) -> Option<SocketAddr> {
    // The excerpt isn't an address, but it is 16 bytes long, so an IPv6 address yields the same
    // key.
    let key = Key::from(IpAddr::from(packet.excerpt?));
    let logged = SocketAddr::new(packet.destination, packet.port?);
    let family = IpFamily::of(packet.source);
    let mut bytes = Vec::new();
    for map in family.choose(IPV4, IPV6) {
        match nft.value_bytes(table, map.name, &key) {
            Ok(Some(value)) => bytes.extend(value),
            Ok(None) => return None,
            Err(error) => {
                debug!(%error, "cannot read the original destination of a logged packet");
                return None;
            }
        }
    }
    let original = decode_destination(family, &bytes)?;
    (original != logged).then_some(original)
}

/// Decodes an address followed by a port, both in network byte order. Returns `None` if `bytes` is
/// too short.
fn decode_destination(family: IpFamily, bytes: &[u8]) -> Option<SocketAddr> {
    let (address, rest) = match family {
        IpFamily::Ipv4 => {
            let (octets, rest) = bytes.split_first_chunk::<4>()?;
            (IpAddr::from(*octets), rest)
        }
        IpFamily::Ipv6 => {
            let (octets, rest) = bytes.split_first_chunk::<16>()?;
            (IpAddr::from(*octets), rest)
        }
    };
    let port = u16::from_be_bytes(*rest.first_chunk()?);
    Some(SocketAddr::new(address, port))
}
