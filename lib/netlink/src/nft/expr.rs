//! Matches and statements of a rule. The documentation of each function shows the syntax of the `nft` program.

mod access;
pub(super) mod concatenation;
mod datagrams;
pub(super) mod dns;
pub(super) mod frame;
mod rate;
mod rewrite;
pub(super) mod service;
mod state;
mod xt;

use std::net::IpAddr;

use base::{IpFamily, Mac};
use ipnetwork::IpNetwork;
use netlink_packet_core::NLA_F_NESTED;
use netlink_packet_netfilter::nftables::{
    Bitwise, Cmp, DataAttribute, Expressions, Immediate, ListAttribute, Lookup, Meta, MetaKey,
    Operator, Payload, Register, Verdict, VerdictAttribute,
};

use self::service::ServiceKey;
use super::message::Attributes;
use super::set::Key;
use crate::request::emit;

/// `NFT_PAYLOAD_LL_HEADER`, `NFT_PAYLOAD_NETWORK_HEADER`, `NFT_PAYLOAD_TRANSPORT_HEADER`.
const LINK_HEADER: u32 = 0;
const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;
/// `NF_DROP`.
const DROP: u32 = 0;

/// A sequence of expressions, combined with [`Expr::then`].
#[derive(Clone, Debug, Default)]
pub struct Expr(Vec<Step>);

/// The operator of a match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// `==`; for a network or a range: is part of it.
    Equal,
    /// `!=`.
    NotEqual,
}

/// One encoded expression. It is encoded immediately, because the packet crate computes the lengths of all inner
/// attributes again at each nesting level.
#[derive(Clone, Debug)]
struct Step(Vec<u8>);

impl Step {
    /// Encodes an expression, given its name and its encoded attributes.
    fn new(name: &str, data: Vec<u8>) -> Self {
        /// `NFTA_LIST_ELEM`, `NFTA_EXPR_NAME`, `NFTA_EXPR_DATA`.
        const ELEMENT: u16 = 1;
        const NAME: u16 = 1;
        const DATA: u16 = 2;
        let mut step = Vec::with_capacity(64);
        // The length is set at the end.
        put(&mut step, ELEMENT | NLA_F_NESTED, &[]);
        put(&mut step, NAME, &[name.as_bytes(), &[0]]);
        if !data.is_empty() {
            put(&mut step, DATA | NLA_F_NESTED, &[&data]);
        }
        let length = u16::try_from(step.len()).unwrap_or(u16::MAX);
        step[..2].copy_from_slice(&length.to_ne_bytes());
        Self(step)
    }

    fn name(&self) -> &[u8] {
        // The headers of the element and of its name precede the name.
        let text = self.0.get(8..).unwrap_or_default();
        text.split(|byte| *byte == 0).next().unwrap_or_default()
    }

    /// The module that registers the expression (`MODULE_ALIAS_NFT_EXPR` in net/netfilter); `None` for `nf_tables`.
    fn module(&self) -> Option<&'static str> {
        match self.name() {
            b"ct" | b"notrack" => Some("nft_ct"),
            b"fib" => Some("nft_fib_inet"),
            b"limit" => Some("nft_limit"),
            b"log" => Some("nft_log nfnetlink_log"),
            b"masq" => Some("nft_masq"),
            b"match" => Some("nft_compat xt_conntrack"),
            b"nat" => Some("nft_nat"),
            b"queue" => Some("nft_queue"),
            b"target" => Some("nft_compat xt_NFQUEUE"),
            b"numgen" => Some("nft_numgen"),
            _ => None,
        }
    }
}

/// Appends an attribute, padded to a multiple of four bytes.
fn put(bytes: &mut Vec<u8>, kind: u16, value: &[&[u8]]) {
    let length = 4 + value.iter().map(|part| part.len()).sum::<usize>();
    let length = u16::try_from(length).unwrap_or(u16::MAX);
    bytes.extend_from_slice(&length.to_ne_bytes());
    bytes.extend_from_slice(&kind.to_ne_bytes());
    value.iter().for_each(|part| bytes.extend_from_slice(part));
    bytes.resize(bytes.len().next_multiple_of(4), 0);
}

impl From<Expressions> for Step {
    fn from(expression: Expressions) -> Self {
        match expression {
            Expressions::Bitwise(fields) => Self::new("bitwise", emit(&Attributes(&fields))),
            Expressions::Cmp(fields) => Self::new("cmp", emit(&Attributes(&fields))),
            Expressions::Immediate(fields) => Self::new("immediate", emit(&Attributes(&fields))),
            Expressions::Lookup(fields) => Self::new("lookup", emit(&Attributes(&fields))),
            Expressions::Meta(fields) => Self::new("meta", emit(&Attributes(&fields))),
            Expressions::Payload(fields) => Self::new("payload", emit(&Attributes(&fields))),
            other => Self(emit(&ListAttribute::from(other))),
        }
    }
}

/// An address field of the IP header.
#[derive(Clone, Copy)]
enum Field {
    Source,
    Destination,
}

impl Field {
    /// Loads the field from the IP header of `family`.
    fn load(self, family: IpFamily) -> Step {
        let (offset, length) = match (family, self) {
            (IpFamily::Ipv4, Self::Source) => (12, 4),
            (IpFamily::Ipv4, Self::Destination) => (16, 4),
            (IpFamily::Ipv6, Self::Source) => (8, 16),
            (IpFamily::Ipv6, Self::Destination) => (24, 16),
        };
        payload(NETWORK_HEADER, offset, length)
    }
}

/// `NFTA_FIB_F_SADDR` and `NFTA_FIB_F_DADDR`.
const FIB_SOURCE: u32 = 1;
const FIB_DESTINATION: u32 = 2;
/// `RTN_UNICAST` and `RTN_LOCAL`.
const UNICAST: u32 = 1;
const LOCAL: u32 = 2;

impl Expr {
    /// `self` followed by `next`.
    #[must_use]
    pub fn then(mut self, mut next: Self) -> Self {
        self.0.append(&mut next.0);
        self
    }

    /// `ether saddr MAC`.
    pub fn ether_source(mac: Mac) -> Self {
        Self(vec![
            payload(LINK_HEADER, 6, 6),
            compare(mac.bytes().to_vec()),
        ])
    }

    /// `ip saddr vmap @MAP`, or `ip6 saddr`.
    pub fn source_vmap(family: IpFamily, map: &str) -> Self {
        Self::of_family(family).then(Self(vec![Field::Source.load(family), verdict_of(map)]))
    }

    /// `ip daddr vmap @MAP`, or `ip6 daddr`.
    pub fn destination_vmap(family: IpFamily, map: &str) -> Self {
        Self::of_family(family).then(Self(vec![Field::Destination.load(family), verdict_of(map)]))
    }

    /// `iifname vmap @MAP`.
    pub fn input_interface_vmap(map: &str) -> Self {
        Self(vec![load_meta(MetaKey::Iifname), verdict_of(map)])
    }

    /// `ip saddr @SET`, or `ip6 saddr`.
    pub fn source_in_set(family: IpFamily, set: &str) -> Self {
        Self::of_family(family).then(Self(vec![Field::Source.load(family), member(set)]))
    }

    /// `ip daddr @SET`, or `ip6 daddr`.
    pub fn destination_in_set(family: IpFamily, set: &str) -> Self {
        Self::of_family(family).then(Self(vec![Field::Destination.load(family), member(set)]))
    }

    /// `udp dport PORT`.
    pub fn udp_destination_port(port: u16) -> Self {
        Self::udp().then(Self::destination_port(port))
    }

    /// `udp dport PORT vxlan vni VNI`.
    pub fn vxlan(port: u16, vni: u32) -> Self {
        // In the VXLAN header, which follows the UDP header (RFC 7348, section 5).
        let [_, vni @ ..] = vni.to_be_bytes();
        Self::udp_destination_port(port).then(Self(vec![
            payload(TRANSPORT_HEADER, 8 + 4, 3),
            compare(vni.to_vec()),
        ]))
    }

    /// `udp dport PORT @th,64,32 START`: matches UDP packets whose payload begins with these bytes.
    pub fn udp_payload(port: u16, start: [u8; 4]) -> Self {
        Self::udp_destination_port(port).then(Self(vec![
            payload(TRANSPORT_HEADER, 8, 4),
            compare(start.to_vec()),
        ]))
    }

    /// `fib daddr type local`: matches packets to an address of this host.
    pub fn destination_is_local() -> Self {
        Self::address_type(FIB_DESTINATION, LOCAL, Op::Equal)
    }

    /// `fib daddr type unicast`, or `!= unicast`: matches packets to one other host, or those that this host may receive, including
    /// broadcasts and multicasts.
    pub fn destination_is_remote(op: Op) -> Self {
        Self::address_type(FIB_DESTINATION, UNICAST, op)
    }

    /// `fib saddr type local`, or `!= local`: matches packets from an address of this host, or from others.
    pub fn source_is_local(op: Op) -> Self {
        Self::address_type(FIB_SOURCE, LOCAL, op)
    }

    fn address_type(address: u32, kind: u32, op: Op) -> Self {
        /// `NFT_REG_1`, `NFT_FIB_RESULT_ADDRTYPE`.
        const REGISTER: u32 = 1;
        const ADDRESS_TYPE: u32 = 3;
        let fields = [(1, REGISTER), (2, ADDRESS_TYPE), (3, address)];
        Self(vec![
            untyped("fib", &fields),
            compared(kind.to_ne_bytes().to_vec(), op),
        ])
    }

    /// `fib saddr . iif oif missing`: the route to the source does not use the input interface (strict reverse path filter).
    pub fn return_route_missing() -> Self {
        /// `NFT_REG_1`, `NFT_FIB_RESULT_OIF`, and `NFTA_FIB_F_SADDR | NFTA_FIB_F_IIF | NFTA_FIB_F_PRESENT`.
        const REGISTER: u32 = 1;
        const OUTPUT_INTERFACE: u32 = 1;
        const FLAGS: u32 = 1 | 8 | 32;
        let fields = [(1, REGISTER), (2, OUTPUT_INTERFACE), (3, FLAGS)];
        Self(vec![untyped("fib", &fields), compare(vec![0; 4])])
    }

    /// `fib saddr oifname "PREFIX*"`: the route to the source uses such an interface.
    pub fn return_route_uses_prefix(prefix: &str) -> Self {
        /// `NFT_REG_1`, `NFT_FIB_RESULT_OIFNAME`, and `NFTA_FIB_F_SADDR`.
        const REGISTER: u32 = 1;
        const INTERFACE_NAME: u32 = 2;
        const FLAGS: u32 = 1;
        let fields = [(1, REGISTER), (2, INTERFACE_NAME), (3, FLAGS)];
        let prefix = prefix.as_bytes().to_vec();
        Self(vec![untyped("fib", &fields), compare(prefix)])
    }

    /// `notrack`.
    pub fn notrack() -> Self {
        Self(vec![Step::new("notrack", Vec::new())])
    }

    /// `log prefix "PREFIX" group GROUP`: copies the packet to the listener of the group, if it has one.
    pub fn log(group: u16, prefix: &str) -> Self {
        /// `NFTA_LOG_GROUP`, `NFTA_LOG_PREFIX`.
        const GROUP: u16 = 1;
        const PREFIX: u16 = 2;
        let fields = [
            attribute(GROUP, &group.to_be_bytes()),
            attribute(PREFIX, &[prefix.as_bytes(), &[0]].concat()),
        ];
        Self(vec![Step::new("log", fields.concat())])
    }

    /// `queue flags bypass to NUMBER`: holds the packet for the reader of the queue, if it has one.
    pub fn queue(number: u16) -> Self {
        /// `NFTA_QUEUE_NUM`, `NFTA_QUEUE_TOTAL`, and `NFTA_QUEUE_FLAGS`, in which 1 is `NFT_QUEUE_FLAG_BYPASS`.
        const FIELDS: [u16; 3] = [1, 2, 3];
        let fields = FIELDS
            .into_iter()
            .zip([number, 1, 1])
            .flat_map(|(kind, value)| attribute(kind, &value.to_be_bytes()));
        Self(vec![Step::new("queue", fields.collect())])
    }

    /// `masquerade`.
    pub fn masquerade() -> Self {
        Self(vec![Step::new("masq", Vec::new())])
    }

    /// `accept`.
    pub fn accept() -> Self {
        /// `NF_ACCEPT`.
        const ACCEPT: u32 = 1;
        verdict(Verdict::Other(ACCEPT))
    }

    /// `return`.
    pub fn return_from_chain() -> Self {
        verdict(Verdict::Return)
    }

    /// `drop`.
    pub fn drop_packet() -> Self {
        verdict(Verdict::Other(DROP))
    }

    /// The modules that provide the expressions, except for those that `nf_tables` itself contains.
    pub(super) fn modules(&self) -> Vec<&'static str> {
        let mut modules: Vec<_> = self.0.iter().filter_map(Step::module).collect();
        modules.sort_unstable();
        modules.dedup();
        modules
    }

    /// The encoded expressions.
    pub(super) fn into_bytes(self) -> Vec<u8> {
        let steps: Vec<_> = self.0.into_iter().map(|step| step.0).collect();
        steps.concat()
    }

    fn within(field: Field, network: IpNetwork, op: Op) -> Self {
        Self::of_family(IpFamily::of(network.ip())).then(Self::masked(field, network, op))
    }

    /// Does not check the address family.
    fn masked(field: Field, network: IpNetwork, op: Op) -> Self {
        Self(vec![
            field.load(IpFamily::of(network.ip())),
            mask(bytes(network.mask())),
            compared(bytes(network.network()), op),
        ])
    }

    /// `meta nfproto ipv4` or `ipv6`, required before expressions that read the header of that family.
    pub fn of_family(family: IpFamily) -> Self {
        const NFPROTO_IPV4: u8 = 2;
        const NFPROTO_IPV6: u8 = 10;
        let protocol = family.choose(NFPROTO_IPV4, NFPROTO_IPV6);
        Self(vec![load_meta(MetaKey::Nfproto), compare(vec![protocol])])
    }
}

fn bytes(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(v4) => v4.octets().to_vec(),
        IpAddr::V6(v6) => v6.octets().to_vec(),
    }
}

/// Loads a constant.
fn load(register: Register, value: Vec<u8>) -> Step {
    Expressions::Immediate(vec![
        Immediate::DestinationRegister(register),
        Immediate::Data(DataAttribute::Value(value)),
    ])
    .into()
}

fn load_meta(key: MetaKey) -> Step {
    Expressions::Meta(vec![
        Meta::Key(key),
        Meta::DestinationRegister(Register::Reg1),
    ])
    .into()
}

fn payload(base: u32, offset: u32, length: u32) -> Step {
    Expressions::Payload(vec![
        Payload::DestinationRegister(Register::Reg1),
        Payload::Base(base),
        Payload::Offset(offset),
        Payload::Len(length),
    ])
    .into()
}

fn mask(mask: Vec<u8>) -> Step {
    let length = u32::try_from(mask.len()).unwrap_or_default();
    let xor = vec![0; mask.len()];
    Expressions::Bitwise(vec![
        Bitwise::SourceRegister(Register::Reg1),
        Bitwise::DestinationRegister(Register::Reg1),
        Bitwise::Length(length),
        Bitwise::Mask(DataAttribute::Value(mask)),
        Bitwise::Xor(DataAttribute::Value(xor)),
    ])
    .into()
}

fn compare(value: Vec<u8>) -> Step {
    compared(value, Op::Equal)
}

/// Matches if the loaded value is `value`, or is not.
fn compared(value: Vec<u8>, op: Op) -> Step {
    let operator = match op {
        Op::Equal => Operator::Equal,
        Op::NotEqual => Operator::NotEqual,
    };
    Expressions::Cmp(vec![
        Cmp::SourceRegister(Register::Reg1),
        Cmp::Op(operator),
        Cmp::Data(DataAttribute::Value(value)),
    ])
    .into()
}

fn verdict_of(map: &str) -> Step {
    Expressions::Lookup(vec![
        Lookup::Set(map.to_owned()),
        Lookup::SourceRegister(Register::Reg1),
        Lookup::DestinationRegister(Register::Verdict),
    ])
    .into()
}

/// Matches if the loaded value is in a set.
fn member(set: &str) -> Step {
    Expressions::Lookup(vec![
        Lookup::Set(set.to_owned()),
        Lookup::SourceRegister(Register::Reg1),
    ])
    .into()
}

/// Encodes an attribute.
fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(value.len() + 8);
    put(&mut bytes, kind, &[value]);
    bytes
}

/// Encodes an expression that the packet crate does not support. Its fields are numbers in network byte order.
fn untyped(name: &str, fields: &[(u16, u32)]) -> Step {
    let data = fields
        .iter()
        .flat_map(|(kind, value)| attribute(*kind, &value.to_be_bytes()))
        .collect();
    Step::new(name, data)
}

fn verdict(code: Verdict) -> Expr {
    Expr(vec![
        Expressions::Immediate(vec![
            Immediate::DestinationRegister(Register::Verdict),
            Immediate::Data(DataAttribute::Verdict(vec![VerdictAttribute::Code(code)])),
        ])
        .into(),
    ])
}
