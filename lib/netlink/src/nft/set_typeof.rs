//! The user data from which the `nft` program prints a set's declaration with `typeof`.
//!
//! `nft` has no named type for the result of `numgen` or for raw bytes, so it can only reload its
//! own listing if the set is declared this way. The user data is a tree of type-length-value
//! fields. The constants come from nftables (`expression.h`, `proto.h`) and libnftnl (`udata.h`).
//!
//! Three kinds of key need such a declaration: the *target* address of a neighbour advertisement; a
//! *slot*, the random number that selects an endpoint of a Service; and an *excerpt*, 16 raw bytes
//! that identify a packet.

use crate::netfilter::{NFT_META_IIFNAME, NFT_META_L4PROTO, NFT_NG_RANDOM};

use base::IpFamily;

const NFTNL_UDATA_SET_KEY_TYPEOF: u8 = 3;
const NFTNL_UDATA_SET_DATA_TYPEOF: u8 = 4;
const EXPR_PAYLOAD: u32 = 7;
const EXPR_META: u32 = 9;
const EXPR_CONCAT: u32 = 13;
const EXPR_NUMGEN: u32 = 23;

/// The value of a map whose key is an excerpt of a packet.
#[derive(Clone, Copy)]
pub(super) enum ExcerptValue {
    /// `ip daddr . th dport`.
    Ipv4AddressPort,
    /// `ip6 daddr`.
    Ipv6Address,
    /// `th dport`.
    Port,
}

/// `typeof iifname . ether saddr . @th,64,128`.
pub(super) fn target_set() -> Vec<u8> {
    const PROTO_DESC_ETHER: u32 = 17;
    const ETHHDR_SADDR: u32 = 2;
    const PROTO_BASE_TRANSPORT_HDR: u32 = 3;
    let interface = expression(EXPR_META, &numbers(&[NFT_META_IIFNAME]));
    let mac = expression(EXPR_PAYLOAD, &numbers(&[PROTO_DESC_ETHER, ETHHDR_SADDR]));
    let target = raw_bits(PROTO_BASE_TRANSPORT_HDR, 64, 128);
    field(
        NFTNL_UDATA_SET_KEY_TYPEOF,
        &concatenation(&[&interface, &mac, &target]),
    )
}

/// `typeof ip daddr . meta l4proto . th dport . numgen random mod 1 : ip daddr . th
/// dport`, or with `ip6 daddr`.
pub(super) fn slot_map(family: IpFamily) -> Vec<u8> {
    const MODULUS: u32 = 1;
    const OFFSET: u32 = 0;
    let address = destination(family);
    let port = destination_port();
    let protocol = expression(EXPR_META, &numbers(&[NFT_META_L4PROTO]));
    let slot = expression(EXPR_NUMGEN, &numbers(&[NFT_NG_RANDOM, MODULUS, OFFSET]));
    let key = concatenation(&[&address, &protocol, &port, &slot]);
    let value = concatenation(&[&address, &port]);
    map(&key, &value)
}

/// `typeof @nh,96,128 : VALUE`.
pub(super) fn excerpt_map(value: ExcerptValue) -> Vec<u8> {
    const PROTO_BASE_NETWORK_HDR: u32 = 2;
    let key = raw_bits(PROTO_BASE_NETWORK_HDR, 96, 128);
    let value = match value {
        ExcerptValue::Ipv4AddressPort => {
            concatenation(&[&destination(IpFamily::Ipv4), &destination_port()])
        }
        ExcerptValue::Ipv6Address => destination(IpFamily::Ipv6),
        ExcerptValue::Port => destination_port(),
    };
    map(&key, &value)
}

/// `typeof KEY : VALUE`, for two encoded expressions.
fn map(key: &[u8], value: &[u8]) -> Vec<u8> {
    [
        field(NFTNL_UDATA_SET_KEY_TYPEOF, key),
        field(NFTNL_UDATA_SET_DATA_TYPEOF, value),
    ]
    .concat()
}

/// `ip daddr` or `ip6 daddr`.
fn destination(family: IpFamily) -> Vec<u8> {
    const PROTO_DESC_IP: u32 = 12;
    const IPHDR_DADDR: u32 = 12;
    const PROTO_DESC_IP6: u32 = 13;
    const IP6HDR_DADDR: u32 = 9;
    let header_and_field =
        family.choose([PROTO_DESC_IP, IPHDR_DADDR], [PROTO_DESC_IP6, IP6HDR_DADDR]);
    expression(EXPR_PAYLOAD, &numbers(&header_and_field))
}

/// `th dport`.
fn destination_port() -> Vec<u8> {
    const PROTO_DESC_TH: u32 = 11;
    const THDR_DPORT: u32 = 2;
    expression(EXPR_PAYLOAD, &numbers(&[PROTO_DESC_TH, THDR_DPORT]))
}

/// `@BASE,OFFSET,LENGTH`: a part of a header that has no name. Offset and length are in bits.
fn raw_bits(base: u32, offset: u32, length: u32) -> Vec<u8> {
    const NO_PROTOCOL: u32 = 0;
    const NO_FIELD: u32 = 0;
    expression(
        EXPR_PAYLOAD,
        &numbers(&[NO_PROTOCOL, NO_FIELD, base, offset, length]),
    )
}

/// `PART . PART …`, for encoded expressions. The type of each part's field is its position.
fn concatenation(parts: &[&[u8]]) -> Vec<u8> {
    let fields: Vec<u8> = (0..)
        .zip(parts)
        .flat_map(|(position, part)| field(position, part))
        .collect();
    expression(EXPR_CONCAT, &fields)
}

/// Encodes an expression: field 0 holds its kind (`EXPR_…`), and field 1 its own fields.
fn expression(kind: u32, fields: &[u8]) -> Vec<u8> {
    [field(0, &kind.to_ne_bytes()), field(1, fields)].concat()
}

/// A field for each number, with the types 0, 1, and so on.
fn numbers(values: &[u32]) -> Vec<u8> {
    (0..)
        .zip(values)
        .flat_map(|(position, value)| field(position, &value.to_ne_bytes()))
        .collect()
}

/// Encodes one field. Every value in this file fits the one-byte length.
fn field(kind: u8, value: &[u8]) -> Vec<u8> {
    debug_assert!(value.len() <= usize::from(u8::MAX));
    let length = u8::try_from(value.len()).unwrap_or(u8::MAX);
    [&[kind, length], value].concat()
}
