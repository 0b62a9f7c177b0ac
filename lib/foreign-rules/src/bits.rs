//! Values of which only some bits are known, and conditions on them.

use std::ops::RangeInclusive;

/// The result of a condition for the packets of one direction. Of two uncertain results, the greater one says less.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Truth {
    Always,
    /// The same for all packets, but unknown.
    Constant,
    /// It can differ between packets.
    Varying,
    Never,
}

impl Truth {
    pub fn of(is_true: bool) -> Self {
        if is_true { Self::Always } else { Self::Never }
    }

    pub fn inverted_if(self, is_inverted: bool) -> Self {
        match self {
            Self::Always | Self::Never => Self::of((self == Self::Always) != is_inverted),
            uncertain => uncertain,
        }
    }
}

/// Bits that are neither `constant` nor `varying` have their `value`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Byte {
    pub value: u8,
    pub constant: u8,
    pub varying: u8,
}

impl Byte {
    pub const CONSTANT: Self = Self::partly(0, 0xff, 0);
    pub const VARYING: Self = Self::partly(0, 0, 0xff);

    pub const fn partly(value: u8, constant: u8, varying: u8) -> Self {
        Self {
            value,
            constant,
            varying,
        }
    }

    pub fn masked(self, mask: u8, xor: u8) -> Self {
        Self::partly(
            (self.value & mask) ^ xor,
            self.constant & mask,
            self.varying & mask,
        )
    }

    fn differs_from(self, other: u8) -> bool {
        (self.value ^ other) & !(self.constant | self.varying) != 0
    }
}

pub(super) fn known(bytes: &[u8]) -> Vec<Byte> {
    bytes.iter().map(|byte| Byte::partly(*byte, 0, 0)).collect()
}

/// The result of an unknown condition on these bytes.
pub(super) fn uncertainty(bytes: &[Byte]) -> Truth {
    if bytes.iter().any(|byte| byte.varying != 0) {
        Truth::Varying
    } else {
        Truth::Constant
    }
}

/// Whether the first bytes, as a number in network byte order, are in one of the ranges.
pub(super) fn is_in(bytes: &[Byte], ranges: &[RangeInclusive<Vec<u8>>]) -> Truth {
    let mut result = Truth::Never;
    for range in ranges {
        let bytes = bytes.get(..range.start().len()).unwrap_or(bytes);
        let values = || bytes.iter().map(|byte| &byte.value);
        let mut pairs = bytes.iter().zip(range.start());
        if bytes.iter().all(|byte| byte.constant | byte.varying == 0) {
            if values().ge(range.start()) && values().le(range.end()) {
                return Truth::Always;
            }
        } else if range.start() != range.end()
            || !pairs.any(|(byte, other)| byte.differs_from(*other))
        {
            result = uncertainty(bytes);
        }
    }
    result
}
