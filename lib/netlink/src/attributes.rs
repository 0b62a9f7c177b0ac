//! Parsers for the attributes of the kernel's replies. They read only the required attributes: with the parsers of the
//! packet crates, which read all of them, the program is an eighth larger.

use std::net::IpAddr;

use base::Mac;
use netlink_packet_core::{DecodeError, NlaBuffer, NlasIterator, Parseable};

use crate::error::{Error, Result};

/// Calls `take` with the type and the value of each attribute. `about` names the object in errors.
pub(crate) fn each(
    about: &'static str,
    attributes: &[u8],
    take: &mut dyn FnMut(u16, &[u8]) -> Result<()>,
) -> Result<()> {
    for attribute in NlasIterator::new(attributes) {
        let attribute = attribute.map_err(Error::decode(about))?;
        take(attribute.kind(), attribute.value())?;
    }
    Ok(())
}

/// All attributes of a nested attribute, parsed by a packet crate.
pub(crate) fn all<T>(about: &'static str, nested: &[u8]) -> Result<Vec<T>>
where
    T: for<'a> Parseable<NlaBuffer<&'a [u8]>>,
{
    let parse = |attribute: std::result::Result<NlaBuffer<_>, DecodeError>| T::parse(&attribute?);
    let all: std::result::Result<_, _> = NlasIterator::new(nested).map(parse).collect();
    all.map_err(Error::decode(about))
}

/// Splits a message into its fixed header and its attributes.
pub(crate) fn split<'a, const N: usize>(
    about: &'static str,
    payload: &'a [u8],
) -> Result<(&'a [u8; N], &'a [u8])> {
    let short = || Error::decode(about)("a message that is cut short".into());
    payload.split_first_chunk().ok_or_else(short)
}

/// Text that ends with a zero byte or with the attribute.
pub fn text(value: &[u8]) -> String {
    let end = value.iter().position(|byte| *byte == 0);
    String::from_utf8_lossy(&value[..end.unwrap_or(value.len())]).into_owned()
}

/// An attribute of four bytes as a number; 0 for any other length.
pub(crate) fn number(value: &[u8]) -> u32 {
    value.try_into().map_or(0, u32::from_ne_bytes)
}

/// A hardware address of six bytes; `None` for any other length.
pub(crate) fn mac(value: &[u8]) -> Option<Mac> {
    <[u8; 6]>::try_from(value).ok().map(Mac::from)
}

/// An IPv4 or IPv6 address; `None` for any other length.
pub fn ip(value: &[u8]) -> Option<IpAddr> {
    let v4 = || <[u8; 4]>::try_from(value).ok().map(IpAddr::from);
    v4().or_else(|| <[u8; 16]>::try_from(value).ok().map(IpAddr::from))
}
