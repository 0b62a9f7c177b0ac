//! Tables, and the encoding that all nftables messages share.

use netlink_packet_core::{Emitable, NLA_TYPE_MASK, Nla};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterProtoFamily};

use crate::request::emit;

/// `NFNL_SUBSYS_NFTABLES` in the upper byte of a message type.
pub(super) const SUBSYSTEM: u16 = 10 << 8;
pub(super) const NEW_TABLE: u16 = SUBSYSTEM;
pub(super) const GET_TABLE: u16 = SUBSYSTEM | 1;
pub(super) const DELETE_TABLE: u16 = SUBSYSTEM | 2;
pub(super) const NEW_CHAIN: u16 = SUBSYSTEM | 3;
/// The message that requests chains.
pub const GET_CHAIN: u16 = SUBSYSTEM | 4;
pub(super) const DELETE_CHAIN: u16 = SUBSYSTEM | 5;
pub(super) const NEW_RULE: u16 = SUBSYSTEM | 6;
/// The message that requests rules.
pub const GET_RULE: u16 = SUBSYSTEM | 7;
pub(super) const DELETE_RULE: u16 = SUBSYSTEM | 8;
pub(super) const NEW_SET: u16 = SUBSYSTEM | 9;
pub(super) const GET_SET: u16 = SUBSYSTEM | 10;
pub(super) const DELETE_SET: u16 = SUBSYSTEM | 11;
pub(super) const NEW_ELEMENT: u16 = SUBSYSTEM | 12;
/// The message that requests elements of a set.
pub const GET_ELEMENT: u16 = SUBSYSTEM | 13;
pub(super) const DELETE_ELEMENT: u16 = SUBSYSTEM | 14;
pub(super) const NEW_GENERATION: u16 = SUBSYSTEM | 15;
pub(super) const GET_GENERATION: u16 = SUBSYSTEM | 16;
/// The message that requests stateful objects.
pub const GET_OBJECT: u16 = SUBSYSTEM | 19;
pub(super) const GET_FLOWTABLE: u16 = SUBSYSTEM | 23;
const DESTROY_CHAIN: u16 = SUBSYSTEM | 27;
const DESTROY_RULE: u16 = SUBSYSTEM | 28;
const DESTROY_ELEMENT: u16 = SUBSYSTEM | 30;
/// Length of `struct nfgenmsg`, the header before the attributes.
const HEADER: usize = 4;

/// The address family of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// IPv4 and IPv6.
    Inet,
    /// IPv4, the family of the tables of `iptables`.
    Ipv4,
    /// IPv6, the family of the tables of `ip6tables`.
    Ipv6,
    /// Frames that pass a bridge.
    Bridge,
}

/// A table. Its contents belong to this program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Table {
    /// Address family.
    pub family: Family,
    /// Name.
    pub name: &'static str,
}

impl Family {
    /// `NFPROTO_…`.
    pub fn number(self) -> u8 {
        self.protocol().into()
    }

    fn protocol(self) -> NetfilterProtoFamily {
        match self {
            Self::Inet => NetfilterProtoFamily::Inet,
            Self::Ipv4 => NetfilterProtoFamily::IPv4,
            Self::Ipv6 => NetfilterProtoFamily::IPv6,
            Self::Bridge => NetfilterProtoFamily::Bridge,
        }
    }
}

/// A list of attributes as one [`Emitable`].
pub(super) struct Attributes<'a, T>(pub &'a [T]);

impl<T: Nla> Emitable for Attributes<'_, T> {
    fn buffer_len(&self) -> usize {
        self.0.buffer_len()
    }

    fn emit(&self, buffer: &mut [u8]) {
        self.0.emit(buffer);
    }
}

/// Encodes `struct nfgenmsg` and attributes.
pub(super) fn message(family: Family, attributes: &impl Emitable) -> Vec<u8> {
    let mut bytes = emit(&NetfilterHeader::new(family.protocol(), 0, 0));
    bytes.extend(emit(attributes));
    bytes
}

/// The attributes of a received message.
pub fn body(payload: &[u8]) -> &[u8] {
    payload.get(HEADER..).unwrap_or_default()
}

/// The kind of object that a message is about.
#[derive(Clone, Copy, Debug)]
pub(super) enum Object {
    Chain,
    Rule,
    Set,
    Elements,
    Other,
}

impl Object {
    pub(super) fn of(kind: u16) -> Self {
        match kind {
            NEW_CHAIN..=DELETE_CHAIN | DESTROY_CHAIN => Self::Chain,
            NEW_RULE..=DELETE_RULE | DESTROY_RULE => Self::Rule,
            NEW_SET..=DELETE_SET => Self::Set,
            NEW_ELEMENT..=DELETE_ELEMENT | DESTROY_ELEMENT => Self::Elements,
            _ => Self::Other,
        }
    }
}

/// The table of a message, and its chain or set. The second name is empty for other objects.
pub(super) fn names(kind: u16, payload: &[u8]) -> (&str, &str) {
    /// `NFTA_TABLE_NAME`, and `NFTA_…_TABLE` of all other objects.
    const TABLE: u16 = 1;
    /// `NFTA_RULE_CHAIN`, `NFTA_SET_NAME`, `NFTA_SET_ELEM_LIST_SET`.
    const CHAIN_OR_SET: u16 = 2;
    const CHAIN_NAME: u16 = 3;
    let attributes = body(payload);
    let object = match Object::of(kind) {
        Object::Chain => name(attributes, CHAIN_NAME),
        Object::Rule | Object::Set | Object::Elements => name(attributes, CHAIN_OR_SET),
        Object::Other => "",
    };
    (name(attributes, TABLE), object)
}

/// A string attribute; empty if it is missing or not UTF-8.
pub(super) fn name(attributes: &[u8], kind: u16) -> &str {
    let text = std::str::from_utf8(attribute(attributes, kind));
    text.unwrap_or_default().trim_end_matches('\0')
}

/// The value of the first attribute of a type; empty if there is none.
pub(crate) fn attribute(attributes: &[u8], wanted: u16) -> &[u8] {
    let found = each_attribute(attributes).find(|(kind, _)| *kind == wanted);
    found.map(|(_, value)| value).unwrap_or_default()
}

/// Types and values, up to the first malformed attribute. Unlike with `NlasIterator`, the values outlive the iterator.
pub fn each_attribute(mut rest: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let &[a, b, c, d] = rest.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = rest.get(4..length)?;
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes([c, d]) & NLA_TYPE_MASK, value))
    })
}

/// Encodes a comment as the `nft` program does: user data of type 0, terminated by a zero byte
/// (`NFTNL_UDATA_RULE_COMMENT`, `NFTNL_UDATA_SET_ELEM_COMMENT` in libnftnl).
pub(super) fn comment(text: &str) -> Vec<u8> {
    let mut bytes = vec![0, u8::try_from(text.len() + 1).unwrap_or(u8::MAX)];
    bytes.extend_from_slice(text.as_bytes());
    bytes.push(0);
    bytes
}

/// The comment in user data; `None` if there is none.
pub fn read_comment(user_data: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(find_user_data(user_data, 0)?);
    Some(text.trim_end_matches('\0').to_owned())
}

/// The value of this type in user data.
pub(super) fn find_user_data(mut user_data: &[u8], wanted: u8) -> Option<&[u8]> {
    while let [kind, length, rest @ ..] = user_data {
        let (value, behind) = rest.split_at_checked(usize::from(*length))?;
        if *kind == wanted {
            return Some(value);
        }
        user_data = behind;
    }
    None
}
