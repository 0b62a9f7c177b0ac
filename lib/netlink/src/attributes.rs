//! Encodes and parses netlink attributes: a length, a type and a value, padded to a multiple of
//! four bytes.
//!
//! Our parsers only read the attributes that we need. Using the `netlink-packet-*` crates' parsers,
//! which read all of them, makes the binary an eighth larger.

use std::net::IpAddr;

use base::Mac;
use netlink_packet_core::{
    DecodeError, DefaultNla, NLA_F_NESTED, NLA_TYPE_MASK, NlaBuffer, NlasIterator, Parseable,
};

use crate::error::{Error, Result};
use crate::request::emit;

/// Length of `struct nlattr`, which precedes each value.
pub(crate) const ATTRIBUTE_HEADER_LENGTH: usize = 4;

pub(crate) fn encode_attribute(kind: u16, value: Vec<u8>) -> Vec<u8> {
    emit(&DefaultNla::new(kind, value))
}

pub(crate) fn encode_nested(kind: u16, attributes: Vec<u8>) -> Vec<u8> {
    encode_attribute(kind | NLA_F_NESTED, attributes)
}

/// An address in network byte order.
pub fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(v4) => v4.octets().to_vec(),
        IpAddr::V6(v6) => v6.octets().to_vec(),
    }
}

/// Calls `visit` with each attribute's type and value. Fails on a malformed attribute; `about`
/// names the object in the error.
pub(crate) fn try_each_attribute(
    about: &'static str,
    attributes: &[u8],
    visit: &mut dyn FnMut(u16, &[u8]) -> Result<()>,
) -> Result<()> {
    for attribute in NlasIterator::new(attributes) {
        let attribute = attribute.map_err(Error::decode(about))?;
        visit(attribute.kind(), attribute.value())?;
    }
    Ok(())
}

/// Iterates over each attribute's type and value, stopping at the first malformed one. Unlike with
/// `NlasIterator`, the values outlive the iterator.
pub fn each_attribute(mut rest: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        // `struct nlattr`: the length, which includes this header, and the type with two flags.
        let &[length_0, length_1, kind_0, kind_1] = rest.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([length_0, length_1]));
        let kind = u16::from_ne_bytes([kind_0, kind_1]) & NLA_TYPE_MASK;
        let value = rest.get(ATTRIBUTE_HEADER_LENGTH..length)?;
        // The last attribute may lack its padding.
        rest = skip(rest, length.next_multiple_of(4));
        Some((kind, value))
    })
}

/// The value of the first attribute of a type; empty if there is none.
pub(crate) fn find_attribute(attributes: &[u8], wanted: u16) -> &[u8] {
    let found = each_attribute(attributes).find(|(kind, _)| *kind == wanted);
    found.map(|(_, value)| value).unwrap_or_default()
}

/// Follows a `path` of nested attribute types, outermost first, and returns the value at the end;
/// empty if there is none.
pub(crate) fn find_nested<'a>(attributes: &'a [u8], path: &[u16]) -> &'a [u8] {
    let mut value = attributes;
    for kind in path {
        value = find_attribute(value, *kind);
    }
    value
}

/// Parses all children of a nested attribute with a `netlink-packet-*` crate. `about` names the
/// object in errors.
pub(crate) fn parse_nested<T>(about: &'static str, nested: &[u8]) -> Result<Vec<T>>
where
    T: for<'a> Parseable<NlaBuffer<&'a [u8]>>,
{
    let parse = |attribute: std::result::Result<NlaBuffer<_>, DecodeError>| T::parse(&attribute?);
    let all: std::result::Result<_, _> = NlasIterator::new(nested).map(parse).collect();
    all.map_err(Error::decode(about))
}

/// Splits a message into its fixed header of `N` bytes and its attributes. `about` names the object
/// in errors.
pub(crate) fn split_header<'a, const N: usize>(
    about: &'static str,
    payload: &'a [u8],
) -> Result<(&'a [u8; N], &'a [u8])> {
    let too_short = || Error::decode(about)("a message that is cut short".into());
    payload.split_first_chunk().ok_or_else(too_short)
}

/// Skips the first `length` bytes; empty if nothing is left.
pub(crate) fn skip(bytes: &[u8], length: usize) -> &[u8] {
    bytes.get(length..).unwrap_or_default()
}

/// Reads a `u32` in host byte order at `offset`; `None` if the structure is too short.
pub fn u32_at(structure: &[u8], offset: usize) -> Option<u32> {
    let bytes = structure.get(offset..)?.first_chunk()?;
    Some(u32::from_ne_bytes(*bytes))
}

/// A value of exactly `N` bytes; `None` for any other length.
pub(crate) fn as_array<const N: usize>(value: &[u8]) -> Option<[u8; N]> {
    value.try_into().ok()
}

/// Reads a string up to the first NUL byte or the end of the value.
pub fn text(value: &[u8]) -> String {
    let end = value.iter().position(|byte| *byte == 0);
    String::from_utf8_lossy(&value[..end.unwrap_or(value.len())]).into_owned()
}

/// Reads a `u32` in host byte order; 0 if the value isn't four bytes long.
pub(crate) fn number(value: &[u8]) -> u32 {
    as_array(value).map_or(0, u32::from_ne_bytes)
}

/// A hardware address of six bytes; `None` for any other length.
pub(crate) fn mac(value: &[u8]) -> Option<Mac> {
    as_array::<6>(value).map(Mac::from)
}

/// An IPv4 or IPv6 address; `None` for any other length.
pub fn ip(value: &[u8]) -> Option<IpAddr> {
    match as_array::<4>(value) {
        Some(v4) => Some(v4.into()),
        None => as_array::<16>(value).map(IpAddr::from),
    }
}
