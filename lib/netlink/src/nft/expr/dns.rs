//! Expressions that mark UDP DNS queries and translate the marked ones.
//!
//! The mark is the reserved Z bit in the DNS header (RFC 1035, section 4.1.1). Unlike a packet
//! mark, it survives a DNS forwarder.
//!
//! Docker's resolver forwards a container's queries without revealing which container asked. If a
//! query has a second mark, the daemon answers SERVFAIL and rules in the container *repeat* the
//! query: they turn that response into a query from the container's own address, and then make the
//! answer look as if it came from Docker's resolver.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};

use base::IpFamily;
use netlink_packet_netfilter::nftables::Register;

use super::rewrite::{HeaderField, IPV4_DESTINATION, IPV4_SOURCE, UDP_DESTINATION, UDP_SOURCE};
use super::{
    Expr, NFT_NAT_SNAT, NFTA_CT_DIRECTION, ORIGINAL_DIRECTION, Step, UDP_HEADER_LENGTH, attribute,
    compare, load_constant, load_destination_port, load_payload, mask, nat, octets, set_bits,
};
use crate::netfilter::{
    NFT_NAT_DNAT, NFT_PAYLOAD_TRANSPORT_HEADER, NFT_REG_1, NFTA_CT_KEY, NFTA_CT_SREG,
    NFTA_NAT_REG_PROTO_MIN,
};

const PORT: u16 = 53;
/// The flags of a DNS message, which follow its two-byte id.
const FLAGS: HeaderField = HeaderField {
    header: NFT_PAYLOAD_TRANSPORT_HEADER,
    offset: UDP_HEADER_LENGTH + 2,
    length: 2,
    checksum: UDP_DESTINATION.checksum,
};

/// The mark's bit in the 16-bit DNS flags.
pub const DNS_MARK: u16 = 0x0040;
/// A second mark: the AA bit, which has no meaning in a query. It asks for SERVFAIL, so that
/// [`Expr::repeat_failed_dns_query`] applies.
pub const DNS_REPEAT_MARK: u16 = 0x0400;
/// A mask for the QR bit and the response code, and their values in a SERVFAIL response.
const OUTCOME: u16 = 0x800f;
const SERVER_FAILURE: u16 = 0x8002;
const RECURSION_DESIRED: u16 = 0x0100;
/// The conntrack zone of marked queries. Any number but 0, the default zone, would do.
const ZONE: u16 = 176;

impl Expr {
    /// `udp dport 53 @th,80,16 set @th,80,16 | MARKS`. Recent kernels reject this statement in user
    /// namespaces.
    pub fn mark_dns_query(marks: u16) -> Self {
        Self::udp_destination_port(PORT).then(Self(vec![
            load_flags(),
            set_bits(&marks.to_be_bytes()),
            FLAGS.store(),
        ]))
    }

    /// `udp dport PORT @th,80,5 0 @th,89,1 1 @th,96,48 0x100000000`: a standard query with the
    /// mark, one question, and no answer or authority records. Other protocols use port 53, too.
    pub fn marked_dns_query(port: u16) -> Self {
        /// The QR bit and the opcode, which are 0 in a standard query.
        const KIND: u16 = 0xf800;
        /// The numbers of questions, answers and authority records, which follow the flags.
        const COUNTS: [u8; 6] = [0, 1, 0, 0, 0, 0];
        let counts = load_payload(NFT_PAYLOAD_TRANSPORT_HEADER, FLAGS.offset + FLAGS.length, 6);
        Self::udp_destination_port(port)
            .then(flags_are(KIND, 0))
            .then(flags_are(DNS_MARK, DNS_MARK))
            .then(Self(vec![counts, compare(COUNTS.into())]))
    }

    /// `ct original zone set 176`, for a marked query before conntrack has seen it.
    ///
    /// NAT rules see only a connection's first packet, and a query's conntrack entry outlives its
    /// socket by 30 seconds. In the default zone, a marked query would reuse the entry of an
    /// earlier unmarked one with the same source port, and vice versa. Responses stay in the
    /// default zone, so they need no rule.
    pub fn track_dns_query_separately() -> Self {
        const NFT_CT_ZONE: u32 = 17;
        let fields = [
            attribute(NFTA_CT_SREG, &NFT_REG_1.to_be_bytes()),
            attribute(NFTA_CT_KEY, &NFT_CT_ZONE.to_be_bytes()),
            attribute(NFTA_CT_DIRECTION, &[ORIGINAL_DIRECTION]),
        ];
        Self(vec![
            load_constant(Register::Reg1, ZONE.to_ne_bytes().into()),
            Step::new("ct", fields.concat()),
        ])
    }

    /// `meta l4proto udp @th,89,1 1 @th,85,1 1`: a message with both marks, whatever else it
    /// contains.
    pub fn dns_message_to_be_repeated() -> Self {
        Self::udp()
            .then(flags_are(DNS_MARK, DNS_MARK))
            .then(flags_are(DNS_REPEAT_MARK, DNS_REPEAT_MARK))
    }

    /// Turns an IPv4 SERVFAIL response into a marked query to `server`, sent from `source` and the
    /// client's port. The new query keeps the original id and question.
    pub fn repeat_failed_dns_query(source: Ipv4Addr, server: SocketAddrV4) -> Self {
        let is_server_failure = Self(vec![
            load_flags(),
            mask(OUTCOME.to_be_bytes().into()),
            compare(SERVER_FAILURE.to_be_bytes().into()),
        ]);
        let copy_client_port_to_source = Self(vec![load_destination_port(), UDP_SOURCE.store()]);
        Self::udp()
            .then(is_server_failure)
            .then(copy_client_port_to_source)
            .then(Self::set_udp_destination_port(server.port()))
            .then(FLAGS.set(&(RECURSION_DESIRED | DNS_MARK).to_be_bytes()))
            .then(IPV4_SOURCE.set(&source.octets()))
            .then(IPV4_DESTINATION.set(&server.ip().octets()))
    }

    /// `udp sport set 53 ip saddr set RESOLVER ip daddr set 127.0.0.1`: makes the IPv4 response to
    /// a repeated query appear to come from `resolver`, the loopback address that the client
    /// queried from 127.0.0.1.
    pub fn respond_as_dns_resolver(resolver: Ipv4Addr) -> Self {
        UDP_SOURCE
            .set(&PORT.to_be_bytes())
            .then(IPV4_SOURCE.set(&resolver.octets()))
            .then(IPV4_DESTINATION.set(&Ipv4Addr::LOCALHOST.octets()))
    }

    /// `meta nfproto FAMILY dnat to ADDRESS:PORT`.
    pub fn dnat_to(target: SocketAddr) -> Self {
        Self::translate(NFT_NAT_DNAT, target.ip(), Some(target.port()))
    }

    /// `meta nfproto FAMILY snat to ADDRESS`.
    pub fn snat_to(address: IpAddr) -> Self {
        Self::translate(NFT_NAT_SNAT, address, None)
    }

    /// Source or destination NAT (`NFT_NAT_…`) to a constant address, and to a constant port if
    /// there is one.
    fn translate(kind: u32, address: IpAddr, port: Option<u16>) -> Self {
        let family = IpFamily::of(address);
        let mut steps = vec![load_constant(Register::Reg1, octets(address))];
        let mut ports = Vec::new();
        if let Some(port) = port {
            steps.push(load_constant(Register::Reg2, port.to_be_bytes().into()));
            ports.push((NFTA_NAT_REG_PROTO_MIN, Register::Reg2.into()));
        }
        steps.push(nat(kind, family, &ports));
        Self::of_family(family).then(Self(steps))
    }
}

/// Matches if the flag `bits` equal `value`. The `bits` must be contiguous: if they have a gap,
/// recent `nft` versions list the match incorrectly, and a saved ruleset would then load the wrong
/// match.
fn flags_are(bits: u16, value: u16) -> Expr {
    Expr(vec![
        load_flags(),
        mask(bits.to_be_bytes().into()),
        compare(value.to_be_bytes().into()),
    ])
}

fn load_flags() -> Step {
    load_payload(FLAGS.header, FLAGS.offset, FLAGS.length)
}
