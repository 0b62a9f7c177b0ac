//! Expressions that mark DNS queries by UDP, and translate the marked ones.
//!
//! The mark is the reserved bit Z of the header (RFC 1035, section 4.1.1). Unlike the mark of a packet, it passes through a forwarder.

use std::net::{IpAddr, SocketAddr};

use inet::IpFamily;
use netlink_packet_netfilter::nftables::{Bitwise, DataAttribute, Expressions, Register};

use super::rewrite::HeaderField;
use super::{Expr, Step, TRANSPORT_HEADER, bytes, compare, load, mask, payload, untyped};

const PORT: u16 = 53;
const FLAGS: HeaderField = HeaderField {
    header: TRANSPORT_HEADER,
    offset: 8 + 2,
    length: 2,
    checksum: Some(6),
};
/// `NFT_NAT_SNAT`, `NFT_NAT_DNAT`.
const SOURCE_NAT: u32 = 0;
const DESTINATION_NAT: u32 = 1;

/// The mark in the 16 bits of flags of a DNS message.
pub const DNS_MARK: u16 = 0x0040;

impl Expr {
    /// `udp dport 53 @th,80,16 set @th,80,16 | 0x40`. Recent kernels reject it in user namespaces.
    pub fn mark_dns_query() -> Self {
        let set_bit = Expressions::Bitwise(vec![
            Bitwise::SourceRegister(Register::Reg1),
            Bitwise::DestinationRegister(Register::Reg1),
            Bitwise::Length(FLAGS.length),
            Bitwise::Mask(DataAttribute::Value((!DNS_MARK).to_be_bytes().into())),
            Bitwise::Xor(DataAttribute::Value(DNS_MARK.to_be_bytes().into())),
        ]);
        Self::udp_destination_port(PORT).then(Self(vec![
            load_flags(),
            set_bit.into(),
            FLAGS.store(),
        ]))
    }

    /// `udp dport PORT @th,80,16 & 0x40 == 0x40`.
    pub fn marked_dns_query(port: u16) -> Self {
        let mark = || DNS_MARK.to_be_bytes().to_vec();
        Self::udp_destination_port(port).then(Self(vec![
            load_flags(),
            mask(mark()),
            compare(mark()),
        ]))
    }

    /// `meta nfproto FAMILY dnat to ADDRESS:PORT`.
    pub fn dnat_to(target: SocketAddr) -> Self {
        Self::translate(DESTINATION_NAT, target.ip(), Some(target.port()))
    }

    /// `meta nfproto FAMILY snat to ADDRESS`.
    pub fn snat_to(address: IpAddr) -> Self {
        Self::translate(SOURCE_NAT, address, None)
    }

    fn translate(kind: u32, address: IpAddr, port: Option<u16>) -> Self {
        /// `NFTA_NAT_TYPE`, `_FAMILY`, `_REG_ADDR_MIN`, `_REG_PROTO_MIN`.
        const FIELDS: [u16; 4] = [1, 2, 3, 5];
        let family = IpFamily::of(address).choose(2, 10);
        let values = [kind, family, Register::Reg1.into()].into_iter();
        let values = values.chain(port.map(|_| Register::Reg2.into()));
        let mut steps = vec![load(Register::Reg1, bytes(address))];
        steps.extend(port.map(|port| load(Register::Reg2, port.to_be_bytes().into())));
        steps.push(untyped(
            "nat",
            &Vec::from_iter(FIELDS.into_iter().zip(values)),
        ));
        Self::family(address.is_ipv6()).then(Self(steps))
    }
}

fn load_flags() -> Step {
    payload(FLAGS.header, FLAGS.offset, FLAGS.length)
}
