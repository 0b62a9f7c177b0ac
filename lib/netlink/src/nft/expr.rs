//! The matches and statements that make up a rule. Each function's documentation shows the
//! equivalent `nft` syntax.
//!
//! The kernel runs a rule as a small program on a few registers, so one match takes several
//! [`Step`]s: one loads a packet field into a register, another may mask it, and the last compares
//! it or looks it up in a set. The helpers in this file use the first register unless they are
//! given another one. An [`Expr`] is a list of encoded steps. A failed comparison or lookup ends
//! the rule.
//!
//! A concatenated key fills consecutive 4-byte registers, starting at `Reg32_00`. `Reg1` and `Reg2`
//! are the 16-byte registers that start at `Reg32_00` and `Reg32_04`.
//!
//! The constants that begin with `NFT` are from include/uapi/linux/netfilter/nf_tables.h.

mod access;
pub(super) mod concatenation;
mod datagrams;
pub(super) mod dns;
pub(super) mod frame;
mod gateway;
mod rate;
mod rewrite;
mod screen;
pub(super) mod service;
mod state;
mod xt;

use base::{IpFamily, Mac, Protocol};
use ipnetwork::IpNetwork;
use netlink_packet_core::NLA_F_NESTED;
use netlink_packet_netfilter::nftables::{
    Bitwise, Cmp, DataAttribute, Expressions, Immediate, ListAttribute, Lookup, Meta, MetaKey,
    Operator, Payload, Register, Verdict, VerdictAttribute,
};

use self::service::ServiceKey;
use super::message::Attributes;
use super::set::Key;
use crate::attributes::{ATTRIBUTE_HEADER_LENGTH, octets, skip};
use crate::netfilter::{
    NF_ACCEPT, NF_DROP, NFPROTO_IPV4, NFPROTO_IPV6, NFT_PAYLOAD_LL_HEADER,
    NFT_PAYLOAD_NETWORK_HEADER, NFT_PAYLOAD_TRANSPORT_HEADER, NFT_REG_1, NFTA_EXPR_DATA,
    NFTA_EXPR_NAME, NFTA_FIB_DREG, NFTA_FIB_F_IIF, NFTA_FIB_F_SADDR, NFTA_FIB_FLAGS,
    NFTA_LIST_ELEM, NFTA_NAT_REG_ADDR_MIN, NFTA_NAT_TYPE,
};
use crate::request::emit;

/// The offsets and length of the ports in a TCP, UDP or SCTP header.
const SOURCE_PORT_OFFSET: u32 = 0;
const DESTINATION_PORT_OFFSET: u32 = 2;
const PORT_LENGTH: u32 = 2;
const UDP_HEADER_LENGTH: u32 = 8;
/// The offset of the VNI in a UDP packet with a VXLAN header (RFC 7348, section 5).
const VNI_OFFSET: u32 = UDP_HEADER_LENGTH + 4;
/// The offset of the source in an Ethernet header, and the length of a MAC.
const SOURCE_MAC_OFFSET: u32 = 6;
const MAC_LENGTH: u32 = 6;
/// `IPPROTO_…`.
const TCP: u8 = Protocol::Tcp.number();
const UDP: u8 = Protocol::Udp.number();
const ICMPV6: u8 = 58;

// Constants shared by the submodules.
const NFTA_CT_DIRECTION: u16 = 3;
/// `IP_CT_DIR_ORIGINAL`.
const ORIGINAL_DIRECTION: u8 = 0;
const NFT_CT_PROTO_DST: u32 = 12;
const NFT_CT_DST_IP: u32 = 20;
const NFT_CT_DST_IP6: u32 = 22;
const NFTA_NAT_FAMILY: u16 = 2;
const NFT_NAT_SNAT: u32 = 0;
const NFTA_DYNSET_SET_NAME: u16 = 1;
const NFTA_DYNSET_OP: u16 = 3;
const NFTA_DYNSET_SREG_KEY: u16 = 4;
const NFTA_DYNSET_EXPR: u16 = 7;
const NFT_DYNSET_OP_UPDATE: u32 = 1;

/// A sequence of expressions, combined with [`Expr::then`].
#[derive(Clone, Debug, Default)]
pub struct Expr(Vec<Step>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// `==`. For a network or range, the value must be inside it.
    Equal,
    NotEqual,
}

/// One encoded kernel expression. Steps are encoded immediately, because the packet crate
/// recomputes the lengths of all inner attributes at every nesting level.
#[derive(Clone, Debug)]
struct Step(Vec<u8>);

impl Step {
    /// Encodes an expression, given its name and its encoded attributes.
    fn new(name: &str, data: Vec<u8>) -> Self {
        let mut step = Vec::with_capacity(64);
        // The outer attribute contains the other two, so its length is set at the end.
        push_attribute(&mut step, NFTA_LIST_ELEM | NLA_F_NESTED, &[]);
        push_attribute(&mut step, NFTA_EXPR_NAME, &[name.as_bytes(), &[0]]);
        if !data.is_empty() {
            push_attribute(&mut step, NFTA_EXPR_DATA | NLA_F_NESTED, &[&data]);
        }
        // An expression has a few hundred bytes at most.
        let length = u16::try_from(step.len()).unwrap_or(u16::MAX);
        step[..2].copy_from_slice(&length.to_ne_bytes());
        Self(step)
    }

    /// The name of the expression, such as `cmp`.
    fn name(&self) -> &[u8] {
        // The name comes after two attribute headers: the outer attribute's and its own.
        let text = skip(&self.0, 2 * ATTRIBUTE_HEADER_LENGTH);
        text.split(|byte| *byte == 0).next().unwrap_or_default()
    }

    /// The modules to suggest if the kernel does not know the expression (`MODULE_ALIAS_NFT_EXPR`
    /// in net/netfilter); `None` if there is no suggestion, as for the expressions of `nf_tables`
    /// itself.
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
            b"reject" => Some("nft_reject_inet"),
            b"target" => Some("nft_compat xt_NFQUEUE"),
            b"numgen" => Some("nft_numgen"),
            _ => None,
        }
    }
}

/// Appends an attribute whose value consists of `parts`, padded to a multiple of four bytes.
fn push_attribute(bytes: &mut Vec<u8>, kind: u16, parts: &[&[u8]]) {
    let value_length: usize = parts.iter().map(|part| part.len()).sum();
    // An attribute of an expression has a few hundred bytes at most.
    let length = u16::try_from(ATTRIBUTE_HEADER_LENGTH + value_length).unwrap_or(u16::MAX);
    bytes.extend_from_slice(&length.to_ne_bytes());
    bytes.extend_from_slice(&kind.to_ne_bytes());
    for part in parts {
        bytes.extend_from_slice(part);
    }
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

#[derive(Clone, Copy)]
enum AddressField {
    Source,
    Destination,
}

impl AddressField {
    /// The offset of the field in the IP header of `family` (RFC 791, section 3.1; RFC 8200,
    /// section 3).
    fn offset(self, family: IpFamily) -> u32 {
        match self {
            Self::Source => family.choose(12, 8),
            Self::Destination => family.choose(16, 24),
        }
    }

    /// Loads the field from the IP header of `family`.
    fn load(self, family: IpFamily) -> Step {
        self.load_into(Register::Reg1, family)
    }

    fn load_into(self, register: Register, family: IpFamily) -> Step {
        let (offset, length) = (self.offset(family), address_length(family));
        load_payload_into(register, NFT_PAYLOAD_NETWORK_HEADER, offset, length)
    }
}

/// The length of an address in bytes.
fn address_length(family: IpFamily) -> u32 {
    family.choose(4, 16)
}

/// The kernel's number for an address family.
fn nfproto(family: IpFamily) -> u8 {
    family.choose(NFPROTO_IPV4, NFPROTO_IPV6)
}

/// The `fib` flag that looks up the destination address.
const NFTA_FIB_F_DADDR: u32 = 2;
/// Types of routes, include/uapi/linux/rtnetlink.h.
const RTN_UNICAST: u32 = 1;
const RTN_LOCAL: u32 = 2;

impl Expr {
    #[must_use]
    pub fn then(mut self, mut next: Self) -> Self {
        self.0.append(&mut next.0);
        self
    }

    /// `ether saddr MAC`.
    pub fn ether_source(mac: Mac) -> Self {
        Self(vec![
            load_payload(NFT_PAYLOAD_LL_HEADER, SOURCE_MAC_OFFSET, MAC_LENGTH),
            compare(mac.bytes().to_vec()),
        ])
    }

    /// `ip saddr vmap @MAP`, or `ip6 saddr`.
    pub fn source_vmap(family: IpFamily, map: &str) -> Self {
        Self::of_family(family).then(Self(vec![
            AddressField::Source.load(family),
            look_up(map, Register::Verdict),
        ]))
    }

    /// `ip daddr vmap @MAP`, or `ip6 daddr`.
    pub fn destination_vmap(family: IpFamily, map: &str) -> Self {
        Self::of_family(family).then(Self(vec![
            AddressField::Destination.load(family),
            look_up(map, Register::Verdict),
        ]))
    }

    /// `iifname vmap @MAP`.
    pub fn input_interface_vmap(map: &str) -> Self {
        Self(vec![
            load_meta(MetaKey::Iifname),
            look_up(map, Register::Verdict),
        ])
    }

    /// `meta mark & BITS vmap @MAP`.
    pub fn mark_bits_vmap(bits: u32, map: &str) -> Self {
        Self(vec![
            load_meta(MetaKey::Mark),
            mask(bits.to_ne_bytes().to_vec()),
            look_up(map, Register::Verdict),
        ])
    }

    /// `th sport @SET`.
    pub fn source_port_in_set(set: &str) -> Self {
        Self(vec![load_source_port(), is_in_set(set)])
    }

    /// `th dport @SET`.
    pub fn destination_port_in_set(set: &str) -> Self {
        Self(vec![load_destination_port(), is_in_set(set)])
    }

    /// `ip saddr @SET`, or `ip6 saddr`.
    pub fn source_in_set(family: IpFamily, set: &str) -> Self {
        Self::of_family(family).then(Self(vec![
            AddressField::Source.load(family),
            is_in_set(set),
        ]))
    }

    /// `ip daddr @SET`, or `ip6 daddr`.
    pub fn destination_in_set(family: IpFamily, set: &str) -> Self {
        Self::of_family(family).then(Self(vec![
            AddressField::Destination.load(family),
            is_in_set(set),
        ]))
    }

    /// `udp dport PORT`.
    pub fn udp_destination_port(port: u16) -> Self {
        Self::udp().then(Self::destination_port(port))
    }

    /// `udp dport PORT vxlan vni VNI`.
    pub fn vxlan(port: u16, vni: u32) -> Self {
        // A VNI has three bytes.
        let [_, vni @ ..] = vni.to_be_bytes();
        Self::udp_destination_port(port).then(Self(vec![
            load_payload(NFT_PAYLOAD_TRANSPORT_HEADER, VNI_OFFSET, 3),
            compare(vni.to_vec()),
        ]))
    }

    /// `udp dport PORT @th,64,32 START`: matches UDP packets whose payload begins with these bytes.
    pub fn udp_payload(port: u16, start: [u8; 4]) -> Self {
        Self::udp_destination_port(port).then(Self(vec![
            load_payload(NFT_PAYLOAD_TRANSPORT_HEADER, UDP_HEADER_LENGTH, 4),
            compare(start.to_vec()),
        ]))
    }

    /// `fib daddr type local`: matches packets to an address of this host.
    pub fn destination_is_local() -> Self {
        Self::address_type(NFTA_FIB_F_DADDR, RTN_LOCAL, Op::Equal)
    }

    /// `fib daddr type unicast`: matches packets to one other host. With `Op::NotEqual`, it matches
    /// the packets that this host may receive itself, including broadcasts and multicasts.
    pub fn destination_is_remote(op: Op) -> Self {
        Self::address_type(NFTA_FIB_F_DADDR, RTN_UNICAST, op)
    }

    /// `fib saddr type local`, or `!= local`: matches packets by whether their source is one of
    /// this host's addresses.
    pub fn source_is_local(op: Op) -> Self {
        Self::address_type(NFTA_FIB_F_SADDR, RTN_LOCAL, op)
    }

    /// Looks up the route to the address that `address_flag` selects, and compares its type with
    /// `route_type`.
    fn address_type(address_flag: u32, route_type: u32, op: Op) -> Self {
        const NFT_FIB_RESULT_ADDRTYPE: u32 = 3;
        Self(vec![
            look_up_route(NFT_FIB_RESULT_ADDRTYPE, address_flag),
            compare_with(route_type.to_ne_bytes().to_vec(), op),
        ])
    }

    /// `fib saddr . iif oif missing`: the route to the source does not use the input interface
    /// (strict reverse path filter).
    pub fn return_route_missing() -> Self {
        const NFT_FIB_RESULT_OIF: u32 = 1;
        const NFTA_FIB_F_PRESENT: u32 = 32;
        let flags = NFTA_FIB_F_SADDR | NFTA_FIB_F_IIF | NFTA_FIB_F_PRESENT;
        let no_route = vec![0; 4];
        Self(vec![
            look_up_route(NFT_FIB_RESULT_OIF, flags),
            compare(no_route),
        ])
    }

    /// `fib saddr oifname "PREFIX*"`: the route back to the source uses an interface with this
    /// prefix.
    pub fn return_route_uses_prefix(prefix: &str) -> Self {
        const NFT_FIB_RESULT_OIFNAME: u32 = 2;
        Self(vec![
            look_up_route(NFT_FIB_RESULT_OIFNAME, NFTA_FIB_F_SADDR),
            compare(prefix.as_bytes().to_vec()),
        ])
    }

    pub fn notrack() -> Self {
        Self(vec![Step::new("notrack", Vec::new())])
    }

    /// `log prefix "PREFIX" group GROUP`: copies the packet to the group's listener, if there is
    /// one.
    pub fn log(group: u16, prefix: &str) -> Self {
        const NFTA_LOG_GROUP: u16 = 1;
        const NFTA_LOG_PREFIX: u16 = 2;
        let fields = [
            attribute(NFTA_LOG_GROUP, &group.to_be_bytes()),
            text_attribute(NFTA_LOG_PREFIX, prefix),
        ];
        Self(vec![Step::new("log", fields.concat())])
    }

    /// `queue flags bypass to NUMBER`: holds the packet for the queue's reader, if there is one.
    pub fn queue(number: u16) -> Self {
        const NFTA_QUEUE_NUM: u16 = 1;
        const NFTA_QUEUE_TOTAL: u16 = 2;
        const NFTA_QUEUE_FLAGS: u16 = 3;
        const NFT_QUEUE_FLAG_BYPASS: u16 = 1;
        let fields = [
            attribute(NFTA_QUEUE_NUM, &number.to_be_bytes()),
            attribute(NFTA_QUEUE_TOTAL, &1_u16.to_be_bytes()),
            attribute(NFTA_QUEUE_FLAGS, &NFT_QUEUE_FLAG_BYPASS.to_be_bytes()),
        ];
        Self(vec![Step::new("queue", fields.concat())])
    }

    pub fn masquerade() -> Self {
        Self(vec![Step::new("masq", Vec::new())])
    }

    pub fn accept() -> Self {
        verdict(Verdict::Other(NF_ACCEPT))
    }

    pub fn return_from_chain() -> Self {
        verdict(Verdict::Return)
    }

    pub fn drop_packet() -> Self {
        verdict(Verdict::Other(NF_DROP))
    }

    /// The kernel modules that these expressions need, apart from `nf_tables` itself.
    pub(super) fn modules(&self) -> Vec<&'static str> {
        let mut modules: Vec<_> = self.0.iter().filter_map(Step::module).collect();
        modules.sort_unstable();
        modules.dedup();
        modules
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        let steps: Vec<_> = self.0.into_iter().map(|step| step.0).collect();
        steps.concat()
    }

    /// Matches packets of `network`'s family whose address is inside the network, or outside it
    /// with [`Op::NotEqual`].
    fn within(field: AddressField, network: IpNetwork, op: Op) -> Self {
        Self::of_family(IpFamily::of(network.ip())).then(Self::masked(field, network, op))
    }

    /// Like [`Self::within`], but doesn't check the address family.
    fn masked(field: AddressField, network: IpNetwork, op: Op) -> Self {
        Self(vec![
            field.load(IpFamily::of(network.ip())),
            mask(octets(network.mask())),
            compare_with(octets(network.network()), op),
        ])
    }

    /// `meta nfproto ipv4` or `ipv6`, required before expressions that read the header of that
    /// family.
    pub fn of_family(family: IpFamily) -> Self {
        Self(vec![
            load_meta(MetaKey::Nfproto),
            compare(vec![nfproto(family)]),
        ])
    }
}

fn load_constant(register: Register, value: Vec<u8>) -> Step {
    Expressions::Immediate(vec![
        Immediate::DestinationRegister(register),
        Immediate::Data(DataAttribute::Value(value)),
    ])
    .into()
}

/// Loads packet metadata.
fn load_meta(key: MetaKey) -> Step {
    load_meta_into(key, Register::Reg1)
}

fn load_meta_into(key: MetaKey, register: Register) -> Step {
    Expressions::Meta(vec![Meta::Key(key), Meta::DestinationRegister(register)]).into()
}

/// Loads `length` bytes from `offset` in the header `base`, such as [`NETWORK_HEADER`].
fn load_payload(base: u32, offset: u32, length: u32) -> Step {
    load_payload_into(Register::Reg1, base, offset, length)
}

fn load_payload_into(register: Register, base: u32, offset: u32, length: u32) -> Step {
    Expressions::Payload(vec![
        Payload::DestinationRegister(register),
        Payload::Base(base),
        Payload::Offset(offset),
        Payload::Len(length),
    ])
    .into()
}

fn load_source_port() -> Step {
    load_port_into(Register::Reg1, SOURCE_PORT_OFFSET)
}

fn load_destination_port() -> Step {
    load_port_into(Register::Reg1, DESTINATION_PORT_OFFSET)
}

fn load_port_into(register: Register, offset: u32) -> Step {
    load_payload_into(register, NFT_PAYLOAD_TRANSPORT_HEADER, offset, PORT_LENGTH)
}

/// Does a route lookup according to `flags`, and loads the route property that `result` selects.
fn look_up_route(result: u32, flags: u32) -> Step {
    const NFTA_FIB_RESULT: u16 = 2;
    let fields = [
        (NFTA_FIB_DREG, NFT_REG_1),
        (NFTA_FIB_RESULT, result),
        (NFTA_FIB_FLAGS, flags),
    ];
    encode_step("fib", &fields)
}

/// Clears the bits of the loaded value that are not set in `mask`.
fn mask(mask: Vec<u8>) -> Step {
    let xor = vec![0; mask.len()];
    mask_and_xor(mask, xor)
}

/// Sets these bits in the loaded value, as `(value & !bits) ^ bits`: `bitwise` has no OR.
fn set_bits(bits: &[u8]) -> Step {
    let other_bits = bits.iter().map(|byte| !byte).collect();
    mask_and_xor(other_bits, bits.to_vec())
}

fn mask_and_xor(mask: Vec<u8>, xor: Vec<u8>) -> Step {
    // A mask has at most 16 bytes.
    let length = u32::try_from(mask.len()).unwrap_or(u32::MAX);
    Expressions::Bitwise(vec![
        Bitwise::SourceRegister(Register::Reg1),
        Bitwise::DestinationRegister(Register::Reg1),
        Bitwise::Length(length),
        Bitwise::Mask(DataAttribute::Value(mask)),
        Bitwise::Xor(DataAttribute::Value(xor)),
    ])
    .into()
}

/// Matches if the loaded value begins with `value`.
fn compare(value: Vec<u8>) -> Step {
    compare_with(value, Op::Equal)
}

/// Matches if the loaded value begins with `value`, or with [`Op::NotEqual`] if it does not.
fn compare_with(value: Vec<u8>, op: Op) -> Step {
    match op {
        Op::Equal => comparison(Operator::Equal, value),
        Op::NotEqual => comparison(Operator::NotEqual, value),
    }
}

fn comparison(operator: Operator, value: Vec<u8>) -> Step {
    Expressions::Cmp(vec![
        Cmp::SourceRegister(Register::Reg1),
        Cmp::Op(operator),
        Cmp::Data(DataAttribute::Value(value)),
    ])
    .into()
}

/// Looks up the loaded key in a map and writes the value to a register. The rule ends if the key is
/// missing.
fn look_up(map: &str, into: Register) -> Step {
    Expressions::Lookup(vec![
        Lookup::Set(map.to_owned()),
        Lookup::SourceRegister(Register::Reg1),
        Lookup::DestinationRegister(into),
    ])
    .into()
}

/// Matches if the loaded value is in a set.
fn is_in_set(set: &str) -> Step {
    Expressions::Lookup(vec![
        Lookup::Set(set.to_owned()),
        Lookup::SourceRegister(Register::Reg1),
    ])
    .into()
}

/// Adds the key in the first register to a dynamic set, or refreshes the element if it exists.
/// `more_fields` holds any further attributes of the expression, already encoded.
fn update_set(set: &str, more_fields: &[u8]) -> Step {
    let mut fields = text_attribute(NFTA_DYNSET_SET_NAME, set);
    fields.extend(attribute(
        NFTA_DYNSET_OP,
        &NFT_DYNSET_OP_UPDATE.to_be_bytes(),
    ));
    fields.extend(attribute(NFTA_DYNSET_SREG_KEY, &NFT_REG_1.to_be_bytes()));
    fields.extend(more_fields);
    Step::new("dynset", fields)
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(value.len() + 8);
    push_attribute(&mut bytes, kind, &[value]);
    bytes
}

/// Encodes a NUL-terminated string attribute.
fn text_attribute(kind: u16, text: &str) -> Vec<u8> {
    attribute(kind, &[text.as_bytes(), &[0]].concat())
}

/// Encodes an expression that the packet crate does not support. `fields` are its attributes as
/// (type, value) pairs; each value is encoded in network byte order.
fn encode_step(name: &str, fields: &[(u16, u32)]) -> Step {
    let data = fields
        .iter()
        .flat_map(|(kind, value)| attribute(*kind, &value.to_be_bytes()))
        .collect();
    Step::new(name, data)
}

/// Builds a NAT statement that translates to the address in the first register. `ports` holds the
/// attributes that select the port: either the registers that contain the port range, or flags.
fn nat(kind: u32, family: IpFamily, ports: &[(u16, u32)]) -> Step {
    let address = [
        (NFTA_NAT_TYPE, kind),
        (NFTA_NAT_FAMILY, nfproto(family).into()),
        (NFTA_NAT_REG_ADDR_MIN, Register::Reg1.into()),
    ];
    encode_step("nat", &[&address[..], ports].concat())
}

/// A verdict that names no chain.
fn verdict(code: Verdict) -> Expr {
    load_verdict(vec![VerdictAttribute::Code(code)])
}

fn load_verdict(attributes: Vec<VerdictAttribute>) -> Expr {
    let immediate = Expressions::Immediate(vec![
        Immediate::DestinationRegister(Register::Verdict),
        Immediate::Data(DataAttribute::Verdict(attributes)),
    ]);
    Expr(vec![immediate.into()])
}
