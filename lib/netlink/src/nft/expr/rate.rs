//! Expressions that limit the rate of packets.

use base::IpFamily;
use netlink_packet_core::NLA_F_NESTED;
use netlink_packet_netfilter::nftables::{MetaKey, Register};

use super::{
    Expr, Field, Op, Step, TRANSPORT_HEADER, attribute, compare, compared, load_meta, mask, payload,
};

/// Byte 13 of the header (RFC 9293, section 3.1).
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

impl Expr {
    /// `tcp dport PORT tcp flags & (syn | ack) == syn`: matches the first packet of a connection.
    pub fn new_tcp_connection(port: u16) -> Self {
        Self::handshake(
            Self(vec![
                payload(TRANSPORT_HEADER, 2, 2),
                compare(port.to_be_bytes().to_vec()),
            ]),
            SYN,
        )
    }

    /// `tcp flags & (syn | ack) == syn | ack`.
    pub fn accepted_tcp_connection() -> Self {
        Self::handshake(Self(Vec::new()), SYN | ACK)
    }

    fn handshake(ports: Self, flags: u8) -> Self {
        let tcp = Self(vec![
            load_meta(MetaKey::L4Proto),
            compare(vec![base::Protocol::Tcp.number()]),
        ]);
        tcp.then(ports).then(Self(vec![
            payload(TRANSPORT_HEADER, 13, 1),
            mask(vec![SYN | ACK]),
            compare(vec![flags]),
        ]))
    }

    /// `meta skuid 0`, or `!= 0`: matches packets of processes on this host that run as root, or that do not.
    pub fn sender_is_root(op: Op) -> Self {
        Self(vec![
            load_meta(MetaKey::SocketUserId),
            compared(vec![0; 4], op),
        ])
    }

    /// `limit rate over RATE/second burst BURST packets`.
    pub fn over_rate(rate: u64, burst: u32) -> Self {
        Self(vec![Step::new("limit", Self::limit(rate, burst))])
    }

    /// `update @SET { ip saddr limit rate over RATE/second burst BURST packets }`, or `ip6 saddr`.
    pub fn source_over_rate(set: &str, family: IpFamily, rate: u32, burst: u32) -> Self {
        Self::address_over_rate(Field::Source, set, family, rate, burst)
    }

    /// The same with `ip daddr`.
    pub fn destination_over_rate(set: &str, family: IpFamily, rate: u32, burst: u32) -> Self {
        Self::address_over_rate(Field::Destination, set, family, rate, burst)
    }

    fn address_over_rate(field: Field, set: &str, family: IpFamily, rate: u32, burst: u32) -> Self {
        /// `NFTA_EXPR_NAME`, `NFTA_EXPR_DATA`.
        const NAME: u16 = 1;
        const DATA: u16 = 2;
        /// `NFTA_DYNSET_SET_NAME`, `NFTA_DYNSET_OP` with `NFT_DYNSET_OP_UPDATE`, `NFTA_DYNSET_SREG_KEY`, `NFTA_DYNSET_EXPR`.
        const SET: u16 = 1;
        const OPERATION: u16 = 3;
        const UPDATE: u32 = 1;
        const KEY: u16 = 4;
        const EXPRESSION: u16 = 7;
        let limit = [
            attribute(NAME, b"limit\0"),
            attribute(DATA | NLA_F_NESTED, &Self::limit(rate.into(), burst)),
        ];
        let fields = [
            attribute(SET, &[set.as_bytes(), &[0]].concat()),
            attribute(OPERATION, &UPDATE.to_be_bytes()),
            attribute(KEY, &u32::from(Register::Reg1).to_be_bytes()),
            attribute(EXPRESSION | NLA_F_NESTED, &limit.concat()),
        ];
        Self::of_family(family).then(Self(vec![
            field.load(family),
            Step::new("dynset", fields.concat()),
        ]))
    }

    /// The attributes of the expression `limit`.
    fn limit(rate: u64, burst: u32) -> Vec<u8> {
        /// `NFTA_LIMIT_RATE`, `NFTA_LIMIT_UNIT` (in seconds), `NFTA_LIMIT_BURST`, `NFTA_LIMIT_FLAGS` with `NFT_LIMIT_F_INV`.
        const RATE: u16 = 1;
        const UNIT: u16 = 2;
        const BURST: u16 = 3;
        const FLAGS: u16 = 5;
        const INVERTED: u32 = 1;
        let fields = [
            attribute(RATE, &rate.to_be_bytes()),
            attribute(UNIT, &1_u64.to_be_bytes()),
            attribute(BURST, &burst.to_be_bytes()),
            attribute(FLAGS, &INVERTED.to_be_bytes()),
        ];
        fields.concat()
    }
}
