//! Expressions for rate limits, TCP handshakes and the sending user.

use base::IpFamily;
use netlink_packet_core::NLA_F_NESTED;
use netlink_packet_netfilter::nftables::MetaKey;

use super::{
    AddressField, Expr, NFTA_DYNSET_EXPR, Op, Step, TCP, attribute, compare, compare_with,
    load_meta, load_payload, mask, update_set,
};
use crate::netfilter::{NFT_PAYLOAD_TRANSPORT_HEADER, NFTA_EXPR_DATA, NFTA_EXPR_NAME};

/// The offset of the flags in the TCP header, and two of them (RFC 9293, section 3.1).
const TCP_FLAGS_OFFSET: u32 = 13;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

impl Expr {
    /// `tcp dport PORT tcp flags & (syn | ack) == syn`: matches the first packet of a connection.
    pub fn new_tcp_connection(port: u16) -> Self {
        Self::handshake(Self::destination_port(port), SYN)
    }

    /// `tcp flags & (syn | ack) == syn`.
    pub fn tcp_connection_attempt() -> Self {
        Self::handshake(Self::default(), SYN)
    }

    /// `tcp flags & (syn | ack) == syn | ack`.
    pub fn accepted_tcp_connection() -> Self {
        let any_port = Self::default();
        Self::handshake(any_port, SYN | ACK)
    }

    /// Matches TCP packets that match `ports` and whose SYN and ACK bits equal `flags`.
    fn handshake(ports: Self, flags: u8) -> Self {
        let tcp = Self(vec![load_meta(MetaKey::L4Proto), compare(vec![TCP])]);
        tcp.then(ports).then(Self(vec![
            load_payload(NFT_PAYLOAD_TRANSPORT_HEADER, TCP_FLAGS_OFFSET, 1),
            mask(vec![SYN | ACK]),
            compare(vec![flags]),
        ]))
    }

    /// `meta skuid 0`, or `!= 0`: matches locally sent packets by whether the sender runs as root.
    pub fn sender_is_root(op: Op) -> Self {
        Self(vec![
            load_meta(MetaKey::SocketUserId),
            compare_with(vec![0; 4], op),
        ])
    }

    /// `limit rate over RATE/second burst BURST packets`.
    pub fn over_rate(rate: u64, burst: u32) -> Self {
        Self(vec![Step::new("limit", Self::limit(rate, burst))])
    }

    /// `update @SET { ip saddr limit rate over RATE/second burst BURST packets }`, or `ip6 saddr`.
    pub fn source_over_rate(set: &str, family: IpFamily, rate: u32, burst: u32) -> Self {
        Self::address_over_rate(AddressField::Source, set, family, rate, burst)
    }

    /// `update @SET { ip daddr limit rate over RATE/second burst BURST packets }`, or `ip6 daddr`.
    pub fn destination_over_rate(set: &str, family: IpFamily, rate: u32, burst: u32) -> Self {
        Self::address_over_rate(AddressField::Destination, set, family, rate, burst)
    }

    /// Matches packets that exceed a rate. The dynamic set tracks the rate separately for each
    /// value of the address `field`.
    fn address_over_rate(
        field: AddressField,
        set: &str,
        family: IpFamily,
        rate: u32,
        burst: u32,
    ) -> Self {
        let limit = [
            attribute(NFTA_EXPR_NAME, b"limit\0"),
            attribute(
                NFTA_EXPR_DATA | NLA_F_NESTED,
                &Self::limit(rate.into(), burst),
            ),
        ];
        let expression = attribute(NFTA_DYNSET_EXPR | NLA_F_NESTED, &limit.concat());
        Self::of_family(family).then(Self(vec![field.load(family), update_set(set, &expression)]))
    }

    /// The attributes of a `limit` expression that matches packets above `rate` per second.
    fn limit(rate: u64, burst: u32) -> Vec<u8> {
        /// `NFTA_LIMIT_RATE`, `NFTA_LIMIT_UNIT` (in seconds), `NFTA_LIMIT_BURST`,
        /// `NFTA_LIMIT_FLAGS` with `NFT_LIMIT_F_INV`.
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
