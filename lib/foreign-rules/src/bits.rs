//! Partly known values, and conditions on them.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnetwork::IpNetwork;
use netlink::raw::octets;

/// The result of a condition, across all packets in one direction of a connection.
///
/// The variant order matters: the AND of two conditions is the maximum of their results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Truth {
    Always,
    /// The result is unknown, but equal for all packets.
    Constant,
    /// The result can differ between packets.
    Varying,
    Never,
}

impl Truth {
    pub fn of(is_true: bool) -> Self {
        if is_true { Self::Always } else { Self::Never }
    }

    /// Negates the result if `is_inverted`. An uncertain result is unchanged.
    pub fn inverted_if(self, is_inverted: bool) -> Self {
        match self {
            Self::Always if is_inverted => Self::Never,
            Self::Never if is_inverted => Self::Always,
            unchanged => unchanged,
        }
    }
}

/// What is known about one byte across all packets in a direction. Each bit is known, constant or
/// varying.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Byte {
    /// The values of the known bits, which are the bits in neither mask.
    pub value: u8,
    /// Bits that are unknown, but the same in all packets.
    pub constant: u8,
    /// Bits that can differ between packets.
    pub varying: u8,
}

impl Byte {
    pub const CONSTANT: Self = Self::known(0).with_constant(0xff);
    pub const VARYING: Self = Self::known(0).with_varying(0xff);

    pub const fn known(value: u8) -> Self {
        Self {
            value,
            constant: 0,
            varying: 0,
        }
    }

    /// Marks these bits as unknown, but the same in all packets.
    pub const fn with_constant(self, constant: u8) -> Self {
        Self { constant, ..self }
    }

    /// Marks these bits as varying between packets.
    pub const fn with_varying(self, varying: u8) -> Self {
        Self { varying, ..self }
    }

    /// `(self & mask) ^ xor`. The bits that the mask clears become known.
    pub fn masked(self, mask: u8, xor: u8) -> Self {
        Self {
            value: (self.value & mask) ^ xor,
            constant: self.constant & mask,
            varying: self.varying & mask,
        }
    }

    fn unknown_bits(self) -> u8 {
        self.constant | self.varying
    }

    /// Whether any known bit differs from `other`, which proves the two unequal.
    fn differs_from(self, other: u8) -> bool {
        (self.value ^ other) & !self.unknown_bits() != 0
    }
}

pub(super) fn known(bytes: &[u8]) -> Vec<Byte> {
    bytes.iter().copied().map(Byte::known).collect()
}

pub(super) fn known_address(address: IpAddr) -> Vec<Byte> {
    known(&octets(address))
}

/// The bytes of any address in `network`.
pub(super) fn any_address(network: IpNetwork) -> Vec<Byte> {
    let bytes = known_address(network.network()).into_iter();
    let masked = bytes.zip(octets(network.mask()));
    masked
        .map(|(byte, mask)| byte.with_varying(!mask))
        .collect()
}

/// The result of a condition on these bytes that we can't evaluate.
pub(super) fn uncertainty(bytes: &[Byte]) -> Truth {
    if bytes.iter().any(|byte| byte.varying != 0) {
        Truth::Varying
    } else {
        Truth::Constant
    }
}

/// Whether the leading bytes, read as a big-endian number, fall in any of the ranges.
pub(super) fn is_in(bytes: &[Byte], ranges: &[RangeInclusive<Vec<u8>>]) -> Truth {
    let mut result = Truth::Never;
    for range in ranges {
        match is_in_range(bytes, range) {
            Truth::Always => return Truth::Always,
            Truth::Never => {}
            uncertain => result = uncertain,
        }
    }
    result
}

/// Whether the leading bytes fall in the range. Compares as many bytes as the bounds have.
fn is_in_range(bytes: &[Byte], range: &RangeInclusive<Vec<u8>>) -> Truth {
    let bytes = bytes.get(..range.start().len()).unwrap_or(bytes);
    // Big-endian numbers sort the same way as their byte sequences.
    let lowest = || bytes.iter().map(|byte| byte.value & !byte.unknown_bits());
    let highest = || bytes.iter().map(|byte| byte.value | byte.unknown_bits());
    let (start, end) = (range.start().iter().copied(), range.end().iter().copied());
    if lowest().ge(start.clone()) && highest().le(end.clone()) {
        return Truth::Always;
    }
    if highest().lt(start) || lowest().gt(end) {
        return Truth::Never;
    }
    // Any known bit can rule out a single value.
    let is_single_value = range.start() == range.end();
    let mut pairs = bytes.iter().zip(range.start());
    if is_single_value && pairs.any(|(byte, wanted)| byte.differs_from(*wanted)) {
        Truth::Never
    } else {
        uncertainty(bytes)
    }
}
