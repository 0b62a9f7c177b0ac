//! Maps from which the reader of logged packets learns their destinations before NAT.
//!
//! nflog can attach the conntrack entry only with `CONFIG_NETFILTER_NETLINK_GLUE_CT`, and the entry of a refused packet is never inserted,
//! so that it cannot be queried.

use std::net::SocketAddr;
use std::time::Duration;

use netlink::nflog::Headers;
use netlink::nft::{
    Concatenation, DataMap, DynamicMap, Expr, Handle, IpFamily, Key, KeyPart, Table, Transaction,
    Type, Value,
};

/// The reader normally needs 20 ms.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Adds the maps, each for this many connections.
pub fn add_maps(transaction: &mut Transaction, size: u32) {
    for family in IpFamily::ALL {
        let map = DataMap {
            name: map(family),
            key: family.choose(Type::Ipv4Connection, Type::Ipv6Connection),
            value: family.choose(Type::Ipv4AddressPort, Type::Ipv6AddressPort),
        };
        transaction.add_dynamic_map(&DynamicMap { map, size });
    }
}

/// The rules that store the destination of a packet's connection. They have no verdict.
pub fn rules() -> impl Iterator<Item = Expr> {
    use KeyPart::{
        OriginalDestination, OriginalPort, OriginalSource, OriginalSourcePort, Protocol,
        ReplySource, ReplySourcePort,
    };
    IpFamily::ALL.into_iter().flat_map(|family| {
        let key = [
            ReplySource,
            Protocol,
            ReplySourcePort,
            OriginalSource,
            OriginalSourcePort,
        ];
        let store = Concatenation::new(family, &key).record(
            map(family),
            &[OriginalDestination, OriginalPort],
            TIMEOUT,
        );
        Headers::PROTOCOLS_WITH_PORTS
            .map(|protocol| Expr::destination_ports(protocol, 0, u16::MAX).then(store.clone()))
    })
}

/// The destination that the client of a logged packet has used; `None` if it is the packet's own, or unknown.
pub fn original(nft: &mut Handle, table: Table, packet: &Headers) -> Option<SocketAddr> {
    let (source_port, port) = packet.ports?;
    let server = Key::service_at(packet.destination, packet.protocol, port);
    let key = server.with_address(packet.source).with_port(source_port);
    let element = nft.element(table, map(IpFamily::of(packet.source)), &key);
    let Value::AddressPort(address, original_port) = element.ok()??.value? else {
        return None;
    };
    ((address, original_port) != (packet.destination, port))
        .then_some((address, original_port).into())
}

fn map(family: IpFamily) -> &'static str {
    family.choose("destinations4", "destinations6")
}
