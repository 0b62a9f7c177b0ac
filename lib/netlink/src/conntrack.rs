//! Lists and deletes conntrack entries.

mod open;
pub(crate) mod state;

use std::net::IpAddr;

use base::IpFamily;
use netlink_packet_core::{DefaultNla, NLA_F_NESTED, NlasIterator, Parseable};
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute, IPTuple, ProtoTuple, Protocol, Tuple as TuplePart,
};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterProtoFamily};

pub use self::open::OpenConnection;
pub use self::state::{BE_LIBERAL, DATA_UNACKNOWLEDGED, MAXACK_SET, TcpChange, TcpState, Tracked};
use crate::attributes;
use crate::error::{Error, Result};
use crate::request::{Bytes, Request, emit};
use crate::socket::Socket;

/// `NFNL_SUBSYS_CTNETLINK` in the upper byte of a message type.
const SUBSYSTEM: u16 = 1 << 8;
const GET: u16 = SUBSYSTEM | 1;
const DELETE: u16 = SUBSYSTEM | 2;
/// Length of `struct nfgenmsg`, the header before the attributes.
const HEADER: usize = 4;

/// Addresses and ports of the packets of one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tuple {
    /// Source address.
    pub source: IpAddr,
    /// Source port.
    pub source_port: u16,
    /// Destination address.
    pub destination: IpAddr,
    /// Destination port.
    pub destination_port: u16,
}

impl Tuple {
    /// Those of an answer to these packets.
    #[must_use]
    pub fn reversed(&self) -> Self {
        Self {
            source: self.destination,
            source_port: self.destination_port,
            destination: self.source,
            destination_port: self.source_port,
        }
    }

    /// Those after destination NAT and before source NAT, if these packets leave as `leaving`. The hook `forward` sees them.
    #[must_use]
    pub fn routed(&self, leaving: &Self) -> Self {
        Self {
            source: self.source,
            source_port: self.source_port,
            ..*leaving
        }
    }
}

/// A conntrack entry of a protocol with ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    /// Protocol number (`IPPROTO_…`).
    pub protocol: u8,
    /// Packets of the original direction, before NAT.
    pub original: Tuple,
    /// Packets of the reply direction, before NAT.
    pub reply: Tuple,
}

/// The addresses of a conntrack entry of any protocol, and the phase of its connection.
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
    /// Whether it is a TCP connection in the state `TIME_WAIT` or `CLOSE`.
    pub is_closed: bool,
    /// Whether it is one in the state `SYN_SENT`.
    pub is_unanswered: bool,
}

impl Addresses {
    /// All four addresses.
    pub fn all(&self) -> [IpAddr; 4] {
        [
            self.initiator,
            self.destination,
            self.responder,
            self.reply_destination,
        ]
    }
}

/// A conntrack entry of any protocol and zone, as the message that deletes it.
#[derive(Clone, Debug)]
pub struct Entry(Vec<u8>);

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

    /// The entries of one address family and protocol, optionally only those with the original destination port `port`.
    /// Equals `conntrack -L -f FAMILY -p PROTOCOL --orig-port-dst PORT`.
    ///
    /// The kernel filters them since Linux 5.8; older kernels return all entries, which are filtered here. In both
    /// cases the kernel walks through the entire table, which all namespaces share: 12 ms for the usual 262,144
    /// buckets.
    ///
    /// # Errors
    /// If the kernel has no connection tracking or no `CONFIG_NF_CT_NETLINK`.
    pub fn connections(
        &mut self,
        family: IpFamily,
        protocol: u8,
        port: Option<u16>,
    ) -> Result<Vec<Connection>> {
        let mut parts = vec![ProtoTuple::Protocol(Protocol::from(protocol))];
        parts.extend(port.map(ProtoTuple::DestinationPort));
        let wanted = ConntrackAttribute::CtaTupleOrig(vec![TuplePart::Proto(parts)]);
        let mut query = message(netfilter_family(family), &wanted);
        query.extend(filter(port.is_some()));
        let found = self
            .0
            .dump(GET, &query, "connections", |_, payload| parse(payload))?;
        let wanted = |connection: &Connection| {
            connection.protocol == protocol
                && port.is_none_or(|port| connection.original.destination_port == port)
        };
        Ok(found.into_iter().filter(wanted).collect())
    }

    /// The entries of both address families that `is_wanted` selects, from one walk through the table. Equals `conntrack -L`.
    ///
    /// The kernel's filter compares one address of one direction, and would need a walk for each of them.
    ///
    /// # Errors
    /// If the kernel has no connection tracking or no `CONFIG_NF_CT_NETLINK`.
    pub fn entries(&mut self, is_wanted: impl FnMut(&Addresses) -> bool) -> Result<Vec<Entry>> {
        self.walk(&[], is_wanted)
    }

    /// The same among the TCP entries in the state `SYN_SENT`. Since Linux 5.15, the kernel leaves out the entries with a reply.
    ///
    /// # Errors
    /// If the kernel has no connection tracking or no `CONFIG_NF_CT_NETLINK`.
    pub fn unanswered(
        &mut self,
        mut is_wanted: impl FnMut(&Addresses) -> bool,
    ) -> Result<Vec<Entry>> {
        /// `CTA_STATUS`, `CTA_STATUS_MASK`, `IPS_SEEN_REPLY`.
        const STATUS: u16 = 3;
        const STATUS_MASK: u16 = 26;
        const SEEN_REPLY: u32 = 1 << 1;
        let filter = [(STATUS, 0), (STATUS_MASK, SEEN_REPLY)]
            .map(|(kind, bits)| emit(&DefaultNla::new(kind, bits.to_be_bytes().to_vec())));
        self.walk(&filter.concat(), |entry| {
            entry.is_unanswered && is_wanted(entry)
        })
    }

    fn walk(
        &mut self,
        filter: &[u8],
        mut is_wanted: impl FnMut(&Addresses) -> bool,
    ) -> Result<Vec<Entry>> {
        let mut query = emit(&NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, 0));
        query.extend(filter);
        self.0.dump(GET, &query, "connections", |_, payload| {
            parse_entry(payload, &mut is_wanted)
        })
    }

    /// Deletes entries, many in one system call. It is not an error if one has expired.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn delete_entries(&mut self, entries: Vec<Entry>) -> Result<()> {
        let request =
            |Entry(message)| Request::new(DELETE, 0, &Bytes(message), "delete", "a connection");
        let requests: Vec<_> = entries.into_iter().map(request).collect();
        match self.0.execute(&requests) {
            Err(error) if error.is_not_found() => Ok(()),
            outcome => outcome,
        }
    }

    /// The entry to which a packet belongs, in either direction. Equals `conntrack -G`.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn connection(&mut self, protocol: u8, packet: &Tuple) -> Result<Option<Connection>> {
        let query = message(
            netfilter_family(IpFamily::of(packet.source)),
            &ConntrackAttribute::CtaTupleOrig(tuple(protocol, packet)),
        );
        let object = || format!("the connection of {}", packet.source);
        Ok(self.0.get(GET, &query, object, parse)?.flatten())
    }

    /// Deletes entries. It is not an error if one has expired. Equals `conntrack -D`.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn delete(&mut self, connections: &[Connection]) -> Result<()> {
        for connection in connections {
            let request = Request::new(
                DELETE,
                0,
                &Bytes(message(
                    netfilter_family(IpFamily::of(connection.original.source)),
                    &ConntrackAttribute::CtaTupleOrig(tuple(
                        connection.protocol,
                        &connection.original,
                    )),
                )),
                "delete",
                format!("the connection of {}", connection.original.source),
            );
            match self.0.execute(&[request]) {
                Err(error) if error.is_not_found() => {}
                outcome => outcome?,
            }
        }
        Ok(())
    }
}

/// `CTA_FILTER`: compare the protocol and, if `by_port`, the destination port of the original direction.
fn filter(by_port: bool) -> Vec<u8> {
    /// `CTA_FILTER`, `CTA_FILTER_ORIG_FLAGS`, `CTA_FILTER_REPLY_FLAGS`, nfnetlink_conntrack.h.
    const FILTER: u16 = 25;
    const ORIGINAL: u16 = 1;
    const REPLY: u16 = 2;
    /// `CTA_FILTER_F_CTA_PROTO_NUM`, `CTA_FILTER_F_CTA_PROTO_DST_PORT`, net/netfilter/nf_conntrack_netlink.c.
    const PROTOCOL: u32 = 1 << 3;
    const DESTINATION_PORT: u32 = 1 << 5;
    let flags = PROTOCOL | if by_port { DESTINATION_PORT } else { 0 };
    let mut data = emit(&DefaultNla::new(ORIGINAL, flags.to_ne_bytes().to_vec()));
    data.extend(emit(&DefaultNla::new(REPLY, 0_u32.to_ne_bytes().to_vec())));
    emit(&DefaultNla::new(FILTER | NLA_F_NESTED, data))
}

fn tuple(protocol: u8, packet: &Tuple) -> Vec<TuplePart> {
    vec![
        TuplePart::Ip(vec![
            IPTuple::SourceAddress(packet.source),
            IPTuple::DestinationAddress(packet.destination),
        ]),
        TuplePart::Proto(vec![
            ProtoTuple::Protocol(Protocol::from(protocol)),
            ProtoTuple::SourcePort(packet.source_port),
            ProtoTuple::DestinationPort(packet.destination_port),
        ]),
    ]
}

fn netfilter_family(family: IpFamily) -> NetfilterProtoFamily {
    family.choose(NetfilterProtoFamily::IPv4, NetfilterProtoFamily::IPv6)
}

fn message(family: NetfilterProtoFamily, attribute: &ConntrackAttribute) -> Vec<u8> {
    let mut bytes = emit(&NetfilterHeader::new(family, 0, 0));
    bytes.extend(emit(attribute));
    bytes
}

/// Parses only the addresses of an entry, because a table has up to millions of them. `None` if it is not wanted.
pub(crate) fn parse_entry(
    payload: &[u8],
    is_wanted: &mut dyn FnMut(&Addresses) -> bool,
) -> Result<Option<Entry>> {
    /// `CTA_TUPLE_ORIG`, `CTA_TUPLE_REPLY`, `CTA_PROTOINFO`, `CTA_ID`, `CTA_ZONE`.
    const ORIGINAL: u16 = 1;
    const REPLY: u16 = 2;
    const PROTOCOL_STATE: u16 = 4;
    const ID: u16 = 12;
    const ZONE: u16 = 18;
    /// `TCP_CONNTRACK_SYN_SENT`, `TCP_CONNTRACK_TIME_WAIT`, `TCP_CONNTRACK_CLOSE`.
    const SYN_SENT: u8 = 1;
    const TIME_WAIT: u8 = 7;
    const CLOSE: u8 = 8;
    let (header, body) = attributes::split::<HEADER>("a connection", payload)?;
    let (mut original, mut reply, mut state) = (None, None, None);
    attributes::each("a connection", body, &mut |kind, value| {
        match kind {
            ORIGINAL => original = tuple_addresses(value)?,
            REPLY => reply = tuple_addresses(value)?,
            PROTOCOL_STATE => state = tcp_state(value)?,
            _ => {}
        }
        Ok(())
    })?;
    // A request without a tuple would delete all entries.
    let Some(((initiator, destination), (responder, reply_destination))) = original.zip(reply)
    else {
        return Ok(None);
    };
    let addresses = Addresses {
        initiator,
        destination,
        responder,
        reply_destination,
        is_closed: matches!(state, Some(TIME_WAIT | CLOSE)),
        is_unanswered: state == Some(SYN_SENT),
    };
    if !is_wanted(&addresses) {
        return Ok(None);
    }
    let mut message = header.to_vec();
    attributes::each("a connection", body, &mut |kind, value| {
        let kind = match kind {
            ORIGINAL => ORIGINAL | NLA_F_NESTED,
            ID | ZONE => kind,
            _ => return Ok(()),
        };
        message.extend(emit(&DefaultNla::new(kind, value.to_vec())));
        Ok(())
    })?;
    Ok(Some(Entry(message)))
}

fn tcp_state(protocol_state: &[u8]) -> Result<Option<u8>> {
    /// `CTA_PROTOINFO_TCP`; in it `CTA_PROTOINFO_TCP_STATE`.
    const TCP: u16 = 1;
    const STATE: u16 = 1;
    let mut state = None;
    attributes::each("a connection", protocol_state, &mut |protocol, fields| {
        attributes::each("a connection", fields, &mut |kind, value| {
            if let (TCP, STATE, [number]) = (protocol, kind, value) {
                state = Some(*number);
            }
            Ok(())
        })
    })?;
    Ok(state)
}

/// Source and destination of an encoded tuple.
fn tuple_addresses(tuple: &[u8]) -> Result<Option<(IpAddr, IpAddr)>> {
    /// `CTA_TUPLE_IP`; in it `CTA_IP_V4_SRC`, `CTA_IP_V4_DST`, `CTA_IP_V6_SRC`, `CTA_IP_V6_DST`.
    const IP: u16 = 1;
    const SOURCE_V4: u16 = 1;
    const DESTINATION_V4: u16 = 2;
    const SOURCE_V6: u16 = 3;
    const DESTINATION_V6: u16 = 4;
    let (mut source, mut destination) = (None, None);
    attributes::each("a connection", tuple, &mut |kind, value| {
        if kind != IP {
            return Ok(());
        }
        attributes::each("a connection", value, &mut |kind, value| {
            match kind {
                SOURCE_V4 | SOURCE_V6 => source = attributes::ip(value),
                DESTINATION_V4 | DESTINATION_V6 => destination = attributes::ip(value),
                _ => {}
            }
            Ok(())
        })
    })?;
    Ok(source.zip(destination))
}

/// Parses an entry; `None` for a protocol without ports.
pub(crate) fn parse(payload: &[u8]) -> Result<Option<Connection>> {
    let body = payload.get(HEADER..).unwrap_or_default();
    let (mut original, mut reply) = (None, None);
    for attribute in NlasIterator::new(body) {
        let attribute = attribute.map_err(Error::decode("a connection"))?;
        match ConntrackAttribute::parse(&attribute).map_err(Error::decode("a connection"))? {
            ConntrackAttribute::CtaTupleOrig(tuple) => original = direction(&tuple),
            ConntrackAttribute::CtaTupleReply(tuple) => reply = direction(&tuple),
            _ => {}
        }
    }
    let Some(((protocol, original), (_, reply))) = original.zip(reply) else {
        return Ok(None);
    };
    Ok(Some(Connection {
        protocol,
        original,
        reply,
    }))
}

fn direction(tuple: &[TuplePart]) -> Option<(u8, Tuple)> {
    let (mut source, mut destination) = (None, None);
    let (mut protocol, mut source_port, mut destination_port) = (None, None, None);
    for part in tuple {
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
    let direction = Tuple {
        source: source?,
        source_port: source_port?,
        destination: destination?,
        destination_port: destination_port?,
    };
    Some((protocol?, direction))
}
