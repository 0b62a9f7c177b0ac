//! Lists and deletes conntrack entries.
//!
//! An entry can be read in three forms: as a [`Connection`], with addresses and ports; as
//! [`Addresses`], which is cheap enough to parse for every entry of a large table; or as
//! [`Tracked`], with its state.

mod open;
pub(crate) mod state;

use std::net::IpAddr;

use base::IpFamily;
use netlink_packet_core::{NlasIterator, Parseable};
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute, IPTuple, ProtoTuple, Protocol, Tuple as TuplePart,
};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterProtoFamily};

pub use self::open::OpenConnection;
pub use self::state::{BE_LIBERAL, DATA_UNACKNOWLEDGED, MAXACK_SET, TcpChange, TcpState, Tracked};
use crate::attributes::{
    encode_attribute, encode_nested, ip, skip, split_header, try_each_attribute,
};
use crate::error::{Error, Result};
use crate::netfilter::IPS_SEEN_REPLY;
use crate::request::{Bytes, Request, emit};
use crate::socket::Socket;

/// `NFNL_SUBSYS_CTNETLINK` in the upper byte of a message type.
const SUBSYSTEM: u16 = 1 << 8;
const GET: u16 = SUBSYSTEM | 1;
const DELETE: u16 = SUBSYSTEM | 2;
/// Length of `struct nfgenmsg`, the header before the attributes.
const HEADER_LENGTH: usize = 4;
/// The query for the entries of all address families.
const ALL_ENTRIES: [u8; HEADER_LENGTH] = [0; HEADER_LENGTH];
const ABOUT: &str = "a connection";

// include/uapi/linux/netfilter/nfnetlink_conntrack.h
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_STATUS: u16 = 3;
const CTA_PROTOINFO: u16 = 4;
const CTA_PROTOINFO_TCP: u16 = 1;
const CTA_PROTOINFO_TCP_STATE: u16 = 1;

/// The addresses and ports for one direction of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Tuple {
    pub source: IpAddr,
    pub source_port: u16,
    pub destination: IpAddr,
    pub destination_port: u16,
}

impl Tuple {
    /// The tuple that replies to these packets have.
    #[must_use]
    pub fn reversed(&self) -> Self {
        Self {
            source: self.destination,
            source_port: self.destination_port,
            destination: self.source,
            destination_port: self.source_port,
        }
    }

    /// The tuple that the `forward` hook sees, after destination NAT but before source NAT.
    /// `leaving` is the tuple with which the packets leave the host.
    #[must_use]
    pub fn routed(&self, leaving: &Self) -> Self {
        Self {
            source: self.source,
            source_port: self.source_port,
            ..*leaving
        }
    }
}

/// A conntrack entry for a protocol with ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Connection {
    /// Protocol number (`IPPROTO_…`).
    pub protocol: u8,
    /// Packets of the original direction, before NAT.
    pub original: Tuple,
    /// Packets of the reply direction, before NAT.
    pub reply: Tuple,
}

/// The addresses and connection phase of a conntrack entry, for any protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// Source of the original direction: the host that opened the connection.
    pub initiator: IpAddr,
    /// Destination of the original direction, before DNAT.
    pub destination: IpAddr,
    /// Source of the reply direction: the destination after DNAT.
    pub responder: IpAddr,
    /// Destination of the reply direction: the source after SNAT.
    pub reply_destination: IpAddr,
    /// The protocol and the destination port; `None` for a protocol without ports.
    pub port: Option<(base::Protocol, u16)>,
    /// Whether the entry is a TCP connection in the state `TIME_WAIT` or `CLOSE`.
    pub is_closed: bool,
    /// Whether the entry is a TCP connection in the state `SYN_SENT`.
    pub is_unanswered: bool,
}

impl Addresses {
    pub fn all(&self) -> [IpAddr; 4] {
        [
            self.initiator,
            self.destination,
            self.responder,
            self.reply_destination,
        ]
    }
}

/// Identifies a conntrack entry in any protocol and zone. Holds the payload of the message that
/// would delete it.
#[derive(Clone, Debug)]
pub struct EntryKey(Vec<u8>);

impl EntryKey {
    /// The entry's original direction; `None` for a protocol without ports.
    pub fn original(&self) -> Option<Tuple> {
        NlasIterator::new(skip(&self.0, HEADER_LENGTH)).find_map(|attribute| {
            match ConntrackAttribute::parse(&attribute.ok()?).ok()? {
                ConntrackAttribute::CtaTupleOrig(parts) => Some(protocol_and_tuple(&parts)?.1),
                _ => None,
            }
        })
    }
}

/// A netfilter socket for the conntrack entries of one network namespace.
#[derive(Debug)]
pub struct Handle(Socket);

impl Handle {
    /// Opens a handle on the calling thread's network namespace.
    ///
    /// # Errors
    /// If the kernel does not support netfilter netlink.
    pub fn new() -> Result<Self> {
        Socket::open(netlink_sys::protocols::NETLINK_NETFILTER).map(Self)
    }

    /// The entries of one address family and protocol, optionally only those with the original
    /// destination port `port`. Equivalent to
    /// `conntrack -L -f FAMILY -p PROTOCOL --orig-port-dst PORT`.
    ///
    /// Since Linux 5.8 the kernel does the filtering; older kernels return all entries, and we
    /// filter them here. Either way the kernel scans the entire table, which all namespaces share.
    /// That takes 12 ms with the usual 262,144 buckets.
    ///
    /// # Errors
    /// If the kernel has no connection tracking or no `CONFIG_NF_CT_NETLINK`.
    pub fn connections(
        &mut self,
        family: IpFamily,
        protocol: u8,
        port: Option<u16>,
    ) -> Result<Vec<Connection>> {
        let mut fields = vec![ProtoTuple::Protocol(Protocol::from(protocol))];
        fields.extend(port.map(ProtoTuple::DestinationPort));
        let partial_tuple = ConntrackAttribute::CtaTupleOrig(vec![TuplePart::Proto(fields)]);
        // The partial tuple has the wanted values, and the filter says which fields the kernel
        // compares with them.
        let mut query = message(family, &partial_tuple);
        query.extend(protocol_filter(port));
        let mut found = self
            .0
            .dump(GET, &query, "connections", |_, payload| parse(payload))?;
        found.retain(|connection| {
            connection.protocol == protocol
                && port.is_none_or(|port| connection.original.destination_port == port)
        });
        Ok(found)
    }

    /// The entries with ports, of both address families, that `is_wanted` selects.
    pub fn connections_where(
        &mut self,
        is_wanted: impl Fn(&Connection) -> bool,
    ) -> Result<Vec<Connection>> {
        self.0.dump(GET, &ALL_ENTRIES, "connections", |_, payload| {
            Ok(parse(payload)?.filter(&is_wanted))
        })
    }

    /// Returns the entries of both address families that `is_wanted` selects, in a single scan of
    /// the table. Equivalent to `conntrack -L`.
    ///
    /// We don't use the kernel's filter: it compares only one address in one direction, so each
    /// address would need its own scan.
    ///
    /// # Errors
    /// If the kernel has no connection tracking or no `CONFIG_NF_CT_NETLINK`.
    pub fn entries(&mut self, is_wanted: impl FnMut(&Addresses) -> bool) -> Result<Vec<EntryKey>> {
        self.walk(&[], is_wanted)
    }

    /// The TCP entries in the state `SYN_SENT` that `is_wanted` selects. Since Linux 5.15, the
    /// kernel leaves out the entries with a reply.
    ///
    /// # Errors
    /// If the kernel has no connection tracking or no `CONFIG_NF_CT_NETLINK`.
    pub fn unanswered(
        &mut self,
        mut is_wanted: impl FnMut(&Addresses) -> bool,
    ) -> Result<Vec<EntryKey>> {
        const CTA_STATUS_MASK: u16 = 26;
        // Selects the entries with `status & IPS_SEEN_REPLY == 0`.
        let status = encode_attribute(CTA_STATUS, 0_u32.to_be_bytes().to_vec());
        let mask = encode_attribute(CTA_STATUS_MASK, IPS_SEEN_REPLY.to_be_bytes().to_vec());
        self.walk(&[status, mask].concat(), |entry| {
            entry.is_unanswered && is_wanted(entry)
        })
    }

    /// Lists the entries of both address families that pass both `filter` (encoded attributes that
    /// the kernel applies) and `is_wanted`.
    fn walk(
        &mut self,
        filter: &[u8],
        mut is_wanted: impl FnMut(&Addresses) -> bool,
    ) -> Result<Vec<EntryKey>> {
        let mut query = emit(&NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, 0));
        query.extend(filter);
        self.0.dump(GET, &query, "connections", |_, payload| {
            parse_entry(payload, &mut is_wanted)
        })
    }

    /// Deletes entries, batching many per system call. Entries that have expired are ignored.
    pub fn delete_entries(&mut self, entries: Vec<EntryKey>) -> Result<()> {
        let deletion =
            |EntryKey(message)| Request::new(DELETE, 0, &Bytes(message), "delete", ABOUT);
        self.execute_deletions(entries.into_iter().map(deletion))
    }

    /// The entry to which a packet belongs, in either direction. Equivalent to `conntrack -G`.
    pub fn connection(&mut self, protocol: u8, packet: &Tuple) -> Result<Option<Connection>> {
        let query = by_tuple(protocol, packet);
        let found = self.0.get(GET, &query, || object(packet), parse)?;
        Ok(found.flatten())
    }

    /// Deletes entries, ignoring any that have expired. Equivalent to `conntrack -D`.
    pub fn delete(&mut self, connections: &[Connection]) -> Result<()> {
        self.execute_deletions(connections.iter().map(|connection| {
            let original = &connection.original;
            let message = Bytes(by_tuple(connection.protocol, original));
            Request::new(DELETE, 0, &message, "delete", object(original))
        }))
    }

    fn execute_deletions(&mut self, requests: impl Iterator<Item = Request>) -> Result<()> {
        let requests: Vec<_> = requests.collect();
        self.0.execute_ignoring(&requests, Error::is_not_found)
    }
}

fn object(packet: &Tuple) -> String {
    format!("the connection of {}", packet.source)
}

/// Builds the filter attribute that tells the kernel which fields of the query's tuple to compare:
/// the protocol, plus the original destination port if `port` is given.
fn protocol_filter(port: Option<u16>) -> Vec<u8> {
    const CTA_FILTER: u16 = 25;
    const CTA_FILTER_ORIG_FLAGS: u16 = 1;
    const CTA_FILTER_REPLY_FLAGS: u16 = 2;
    /// `CTA_FILTER_F_CTA_PROTO_NUM`, `CTA_FILTER_F_CTA_PROTO_DST_PORT`,
    /// net/netfilter/nf_conntrack_netlink.c.
    const BY_PROTOCOL: u32 = 1 << 3;
    const BY_DESTINATION_PORT: u32 = 1 << 5;
    let mut compared = BY_PROTOCOL;
    if port.is_some() {
        compared |= BY_DESTINATION_PORT;
    }
    let mut directions = encode_attribute(CTA_FILTER_ORIG_FLAGS, compared.to_ne_bytes().to_vec());
    directions.extend(encode_attribute(
        CTA_FILTER_REPLY_FLAGS,
        0_u32.to_ne_bytes().to_vec(),
    ));
    encode_nested(CTA_FILTER, directions)
}

/// Builds the message that selects a packet's entry. Although the attribute is for the original
/// direction, the kernel matches the tuple of either direction.
fn by_tuple(protocol: u8, packet: &Tuple) -> Vec<u8> {
    let tuple = vec![
        TuplePart::Ip(vec![
            IPTuple::SourceAddress(packet.source),
            IPTuple::DestinationAddress(packet.destination),
        ]),
        TuplePart::Proto(vec![
            ProtoTuple::Protocol(Protocol::from(protocol)),
            ProtoTuple::SourcePort(packet.source_port),
            ProtoTuple::DestinationPort(packet.destination_port),
        ]),
    ];
    message(
        IpFamily::of(packet.source),
        &ConntrackAttribute::CtaTupleOrig(tuple),
    )
}

/// Encodes `struct nfgenmsg`, whose version and resource id are 0, and one attribute.
fn message(family: IpFamily, attribute: &ConntrackAttribute) -> Vec<u8> {
    let family = family.choose(NetfilterProtoFamily::IPv4, NetfilterProtoFamily::IPv6);
    let mut bytes = emit(&NetfilterHeader::new(family, 0, 0));
    bytes.extend(emit(attribute));
    bytes
}

/// The key of the entry in a message; `None` unless `is_wanted` selects the entry.
pub(crate) fn parse_entry(
    payload: &[u8],
    is_wanted: &mut dyn FnMut(&Addresses) -> bool,
) -> Result<Option<EntryKey>> {
    const CTA_ID: u16 = 12;
    const CTA_ZONE: u16 = 18;
    // An entry without tuples gets no key: a request without a tuple would delete all entries.
    let Some(addresses) = parse_addresses(payload)? else {
        return Ok(None);
    };
    if !is_wanted(&addresses) {
        return Ok(None);
    }
    let (header, attributes) = split_header::<HEADER_LENGTH>(ABOUT, payload)?;
    // The original tuple and the zone select the entry. The id prevents deleting a newer entry that
    // reuses the tuple.
    let mut key = header.to_vec();
    try_each_attribute(ABOUT, attributes, &mut |kind, value| {
        match kind {
            CTA_TUPLE_ORIG => key.extend(encode_nested(kind, value.to_vec())),
            CTA_ID | CTA_ZONE => key.extend(encode_attribute(kind, value.to_vec())),
            _ => {}
        }
        Ok(())
    })?;
    Ok(Some(EntryKey(key)))
}

/// Parses an entry's addresses, port and TCP state. All other attributes are skipped for speed,
/// because a table can have millions of entries. Returns `None` if the entry lacks a tuple.
fn parse_addresses(payload: &[u8]) -> Result<Option<Addresses>> {
    const TCP_CONNTRACK_SYN_SENT: u8 = 1;
    const TCP_CONNTRACK_TIME_WAIT: u8 = 7;
    const TCP_CONNTRACK_CLOSE: u8 = 8;
    let (_, attributes) = split_header::<HEADER_LENGTH>(ABOUT, payload)?;
    let mut original = None;
    let mut reply = None;
    let mut port = None;
    let mut state = None;
    try_each_attribute(ABOUT, attributes, &mut |kind, value| {
        match kind {
            CTA_TUPLE_ORIG => (original, port) = (tuple_addresses(value)?, tuple_port(value)?),
            CTA_TUPLE_REPLY => reply = tuple_addresses(value)?,
            CTA_PROTOINFO => state = tcp_state(value)?,
            _ => {}
        }
        Ok(())
    })?;
    let Some((initiator, destination)) = original else {
        return Ok(None);
    };
    let Some((responder, reply_destination)) = reply else {
        return Ok(None);
    };
    Ok(Some(Addresses {
        initiator,
        destination,
        responder,
        reply_destination,
        port,
        is_closed: matches!(state, Some(TCP_CONNTRACK_TIME_WAIT | TCP_CONNTRACK_CLOSE)),
        is_unanswered: state == Some(TCP_CONNTRACK_SYN_SENT),
    }))
}

/// Extracts the numeric TCP state from `CTA_PROTOINFO`; `None` for other protocols.
fn tcp_state(protocol_info: &[u8]) -> Result<Option<u8>> {
    let mut state = None;
    try_each_attribute(ABOUT, protocol_info, &mut |protocol, fields| {
        try_each_attribute(ABOUT, fields, &mut |kind, value| {
            if protocol == CTA_PROTOINFO_TCP
                && kind == CTA_PROTOINFO_TCP_STATE
                && let [number] = value
            {
                state = Some(*number);
            }
            Ok(())
        })
    })?;
    Ok(state)
}

/// Protocol and destination port of an encoded tuple.
fn tuple_port(tuple: &[u8]) -> Result<Option<(base::Protocol, u16)>> {
    const CTA_TUPLE_PROTO: u16 = 2;
    const CTA_PROTO_NUM: u16 = 1;
    const CTA_PROTO_DST_PORT: u16 = 3;
    let mut protocol = None;
    let mut port = None;
    try_each_attribute(ABOUT, tuple, &mut |part, fields| {
        if part != CTA_TUPLE_PROTO {
            return Ok(());
        }
        try_each_attribute(ABOUT, fields, &mut |kind, value| {
            match (kind, value) {
                (CTA_PROTO_NUM, &[number]) => protocol = base::Protocol::from_number(number),
                (CTA_PROTO_DST_PORT, &[high, low]) => port = Some(u16::from_be_bytes([high, low])),
                _ => {}
            }
            Ok(())
        })
    })?;
    Ok(protocol.zip(port))
}

/// Source and destination of an encoded tuple.
fn tuple_addresses(tuple: &[u8]) -> Result<Option<(IpAddr, IpAddr)>> {
    const CTA_TUPLE_IP: u16 = 1;
    const CTA_IP_V4_SRC: u16 = 1;
    const CTA_IP_V4_DST: u16 = 2;
    const CTA_IP_V6_SRC: u16 = 3;
    const CTA_IP_V6_DST: u16 = 4;
    let mut source = None;
    let mut destination = None;
    try_each_attribute(ABOUT, tuple, &mut |part, fields| {
        if part != CTA_TUPLE_IP {
            return Ok(());
        }
        try_each_attribute(ABOUT, fields, &mut |kind, value| {
            match kind {
                CTA_IP_V4_SRC | CTA_IP_V6_SRC => source = ip(value),
                CTA_IP_V4_DST | CTA_IP_V6_DST => destination = ip(value),
                _ => {}
            }
            Ok(())
        })
    })?;
    Ok(source.zip(destination))
}

/// Parses an entry; `None` for a protocol without ports.
pub(crate) fn parse(payload: &[u8]) -> Result<Option<Connection>> {
    let mut original = None;
    let mut reply = None;
    for attribute in NlasIterator::new(skip(payload, HEADER_LENGTH)) {
        let attribute = attribute.map_err(Error::decode(ABOUT))?;
        match ConntrackAttribute::parse(&attribute).map_err(Error::decode(ABOUT))? {
            ConntrackAttribute::CtaTupleOrig(parts) => original = protocol_and_tuple(&parts),
            ConntrackAttribute::CtaTupleReply(parts) => reply = protocol_and_tuple(&parts),
            _ => {}
        }
    }
    let Some((protocol, original)) = original else {
        return Ok(None);
    };
    Ok(reply.map(|(_, reply)| Connection {
        protocol,
        original,
        reply,
    }))
}

/// Converts one direction from the packet crate's representation; `None` if it has no ports.
fn protocol_and_tuple(parts: &[TuplePart]) -> Option<(u8, Tuple)> {
    let mut source = None;
    let mut destination = None;
    let mut protocol = None;
    let mut source_port = None;
    let mut destination_port = None;
    for part in parts {
        match part {
            TuplePart::Ip(addresses) => {
                for address in addresses {
                    match address {
                        IPTuple::SourceAddress(address) => source = Some(*address),
                        IPTuple::DestinationAddress(address) => destination = Some(*address),
                        _ => {}
                    }
                }
            }
            TuplePart::Proto(fields) => {
                for field in fields {
                    match field {
                        ProtoTuple::Protocol(number) => protocol = Some(u8::from(*number)),
                        ProtoTuple::SourcePort(port) => source_port = Some(*port),
                        ProtoTuple::DestinationPort(port) => destination_port = Some(*port),
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
    let tuple = Tuple {
        source: source?,
        source_port: source_port?,
        destination: destination?,
        destination_port: destination_port?,
    };
    Some((protocol?, tuple))
}
