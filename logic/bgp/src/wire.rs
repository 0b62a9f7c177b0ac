//! Encoding and decoding of integers and prefixes in messages.

use std::net::IpAddr;

use base::IpFamily;
use ipnetwork::IpNetwork;

/// The subsequent address family identifier of unicast routes (RFC 4760, section 6).
pub const SAFI_UNICAST: u8 = 1;
pub(crate) const RESERVED: u8 = 0;

/// The address family identifier (AFI) that IANA has assigned: 1 for IPv4, 2 for IPv6.
pub(crate) fn afi_of(family: IpFamily) -> u16 {
    family.choose(1, 2)
}

/// Returns the family for this AFI and SAFI, or `None` unless they denote IPv4 or IPv6 unicast.
pub(crate) fn family_with_ids(afi: u16, safi: u8) -> Option<IpFamily> {
    IpFamily::ALL
        .into_iter()
        .find(|family| afi_of(*family) == afi && safi == SAFI_UNICAST)
}

/// The part of a message that has not been read yet. Each method consumes what it returns, and
/// returns `None` if too few bytes are left. Integers are in network byte order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.take(1).map(|bytes| bytes[0])
    }

    pub(crate) fn u16(&mut self) -> Option<u16> {
        let bytes = self.take(2)?.first_chunk()?;
        Some(u16::from_be_bytes(*bytes))
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        let bytes = self.take(4)?.first_chunk()?;
        Some(u32::from_be_bytes(*bytes))
    }

    /// Takes a field with a one-byte length prefix.
    pub(crate) fn take_with_length(&mut self) -> Option<&'a [u8]> {
        let length = self.u8()?;
        self.take(length.into())
    }

    /// Takes a field with a two-byte length prefix.
    pub(crate) fn take_with_long_length(&mut self) -> Option<&'a [u8]> {
        let length = self.u16()?;
        self.take(length.into())
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// The number of prefixes in the rest of the message. `None` if one of them is malformed.
    pub(crate) fn count_prefixes(mut self, family: IpFamily) -> Option<u64> {
        let mut count = 0;
        while !self.is_empty() {
            let bits = self.u8().filter(|bits| *bits <= family.bits())?;
            self.take(usize::from(bits).div_ceil(8))?;
            count += 1;
        }
        Some(count)
    }
}

/// Appends a prefix: its length in bits, followed by just enough address bytes to cover them.
pub(crate) fn put_prefix(out: &mut Vec<u8>, prefix: &IpNetwork) {
    out.push(prefix.prefix());
    let length = usize::from(prefix.prefix()).div_ceil(8);
    match prefix.network() {
        IpAddr::V4(ip) => out.extend(ip.octets().iter().take(length)),
        IpAddr::V6(ip) => out.extend(ip.octets().iter().take(length)),
    }
}
