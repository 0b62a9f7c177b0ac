//! Tables, and the encoding that all nftables messages share.

use netlink_packet_core::{Emitable, Nla};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterProtoFamily};

use crate::attributes::{find_attribute, skip};
use crate::netfilter::NFTA_CHAIN_NAME;
use crate::request::emit;

/// `NFNL_SUBSYS_NFTABLES` in the upper byte of a message type.
pub(super) const SUBSYSTEM: u16 = 10 << 8;
pub(super) const NEW_TABLE: u16 = SUBSYSTEM;
pub(super) const GET_TABLE: u16 = SUBSYSTEM | 1;
pub(super) const DELETE_TABLE: u16 = SUBSYSTEM | 2;
pub(super) const NEW_CHAIN: u16 = SUBSYSTEM | 3;
pub const GET_CHAIN: u16 = SUBSYSTEM | 4;
pub(super) const DELETE_CHAIN: u16 = SUBSYSTEM | 5;
pub(super) const NEW_RULE: u16 = SUBSYSTEM | 6;
pub const GET_RULE: u16 = SUBSYSTEM | 7;
pub(super) const DELETE_RULE: u16 = SUBSYSTEM | 8;
pub(super) const NEW_SET: u16 = SUBSYSTEM | 9;
pub(super) const GET_SET: u16 = SUBSYSTEM | 10;
pub(super) const DELETE_SET: u16 = SUBSYSTEM | 11;
pub(super) const NEW_ELEMENT: u16 = SUBSYSTEM | 12;
pub const GET_ELEMENT: u16 = SUBSYSTEM | 13;
pub(super) const DELETE_ELEMENT: u16 = SUBSYSTEM | 14;
pub(super) const NEW_GENERATION: u16 = SUBSYSTEM | 15;
pub(super) const GET_GENERATION: u16 = SUBSYSTEM | 16;
/// The message type for querying stateful objects.
pub const GET_OBJECT: u16 = SUBSYSTEM | 19;
pub(super) const GET_FLOWTABLE: u16 = SUBSYSTEM | 23;
const DESTROY_CHAIN: u16 = SUBSYSTEM | 27;
const DESTROY_RULE: u16 = SUBSYSTEM | 28;
const DESTROY_ELEMENT: u16 = SUBSYSTEM | 30;
/// Length of `struct nfgenmsg`, the header before the attributes.
const HEADER_LENGTH: usize = 4;
/// The type of a comment in user data (`NFTNL_UDATA_RULE_COMMENT`, `NFTNL_UDATA_SET_ELEM_COMMENT`
/// in libnftnl).
const COMMENT: u8 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// IPv4 and IPv6.
    Inet,
    /// IPv4, as used by `iptables`.
    Ipv4,
    /// IPv6, as used by `ip6tables`.
    Ipv6,
    /// Frames that pass a bridge.
    Bridge,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Table {
    pub family: Family,
    pub name: &'static str,
}

impl Table {
    pub const fn new(family: Family, name: &'static str) -> Self {
        Self { family, name }
    }
}

impl Family {
    /// The kernel's number for the family (`NFPROTO_…`).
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
    skip(payload, HEADER_LENGTH)
}

/// The kind of object that a message is about.
#[derive(Clone, Copy, Debug)]
pub(super) enum ObjectKind {
    Chain,
    Rule,
    Set,
    Elements,
    Other,
}

impl ObjectKind {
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

/// The name of the table that a message is about.
pub(super) fn table_name(payload: &[u8]) -> &str {
    /// `NFTA_TABLE_NAME`, and `NFTA_…_TABLE` of all other objects.
    const TABLE: u16 = 1;
    find_name(body(payload), TABLE)
}

/// The name of the chain or set that a message of type `kind` refers to. For a rule or elements,
/// that is the containing chain or set. Empty for other objects.
pub(super) fn chain_or_set_name(kind: u16, payload: &[u8]) -> &str {
    /// `NFTA_RULE_CHAIN`, `NFTA_SET_NAME`, `NFTA_SET_ELEM_LIST_SET`.
    const CHAIN_OR_SET: u16 = 2;
    let attributes = body(payload);
    match ObjectKind::of(kind) {
        ObjectKind::Chain => find_name(attributes, NFTA_CHAIN_NAME),
        ObjectKind::Rule | ObjectKind::Set | ObjectKind::Elements => {
            find_name(attributes, CHAIN_OR_SET)
        }
        ObjectKind::Other => "",
    }
}

/// The value of a string attribute; empty if it is missing or not UTF-8. Our own names are always
/// UTF-8.
pub(super) fn find_name(attributes: &[u8], kind: u16) -> &str {
    let text = std::str::from_utf8(find_attribute(attributes, kind));
    text.unwrap_or_default().trim_end_matches('\0')
}

/// Encodes a comment of at most 127 bytes as `nft` does: as a NUL-terminated user data entry.
pub(super) fn encode_comment(text: &str) -> Vec<u8> {
    let length = u8::try_from(text.len() + 1).unwrap_or(u8::MAX);
    let mut bytes = vec![COMMENT, length];
    bytes.extend_from_slice(text.as_bytes());
    bytes.push(0);
    bytes
}

pub fn read_comment(user_data: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(find_user_data(user_data, COMMENT)?);
    Some(text.trim_end_matches('\0').to_owned())
}

/// Finds the entry of type `wanted` in user data, the opaque bytes that the kernel stores with a
/// rule or element. Each entry is a type, a one-byte length and the value. Any program can write
/// user data, so a truncated entry is not an error: it just ends the search with `None`.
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
