//! Represents rules as small programs on nftables registers, without the details that don't matter
//! for evaluation.
//!
//! iptables rules are translated to the same [`Step`]s, so that one evaluator handles both.

use std::net::SocketAddr;
use std::ops::RangeInclusive;

use netlink::nft::IpFamily;

use super::bits::Truth;

/// A rule's steps. Evaluation stops at the first false condition.
pub(crate) type DecodedRule = Vec<Step>;

/// The offset of a register in bytes.
pub(crate) type Register = usize;

/// The register that translated iptables matches use.
pub(super) const SCRATCH: Register = 0;

/// One instruction of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Copies a field to a register.
    Load(Register, Field),
    /// `to = (from & mask) ^ xor`.
    Mask {
        from: Register,
        to: Register,
        mask: Vec<u8>,
        xor: Vec<u8>,
    },
    /// Writes any other function of `from` to `to`, such as a hash or the value in a map.
    Derive {
        from: Register,
        to: Register,
    },
    /// Tests that the register is in one of the ranges, or in none if `is_inverted`.
    Compare {
        register: Register,
        ranges: Vec<RangeInclusive<Vec<u8>>>,
        is_inverted: bool,
    },
    /// Any other condition on a register.
    Test(Register),
    /// Names the set that the previous step looked up. Its elements may have their own statements.
    Set(SetId),
    /// An iptables match that we don't evaluate.
    Condition(Truth),
    /// Sets a mark, a label or the priority from a register, or to a constant if `None`.
    Assign(Option<Register>),
    Comment(String),
    Counter,
    Log,
    /// A statement that keeps state or acts on every packet, with its name.
    Effect(String),
    /// The addresses to which the next step translates the source or the destination; `None` if
    /// they are unknown.
    NewAddress(Option<RangeInclusive<Vec<u8>>>),
    /// Destination NAT to one of these addresses.
    Translate(Vec<SocketAddr>),
    Verdict(Verdict),
    /// A verdict map. An element without keys may match any key.
    Dispatch(Register, Vec<(Option<RangeInclusive<Vec<u8>>>, Verdict)>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SetId {
    /// A set name in the rule's table.
    Nftables(String),
    /// An index, which `ipset swap` can give to another set.
    Ipset(u16),
}

/// What a step loads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    /// A constant in the rule.
    Value(Vec<u8>),
    /// Offset and length in a header.
    Header(Header, usize, usize),
    EtherType,
    Family,
    Protocol,
    InputIndex,
    OutputIndex,
    InputName,
    OutputName,
    /// `ct state`.
    State,
    /// The state as the iptables `conntrack` match encodes it, including the NAT states.
    IptablesState,
    /// `ct direction`.
    Direction,
    /// `ct status`.
    Status,
    /// `meta mark`.
    Mark,
    /// `ct mark`.
    ConnectionMark,
    /// A property of the source, such as the type of its address. It is equal for all packets of a
    /// direction.
    Origin,
    /// The bridge ports that `physdev` sees. They are equal for all packets of a direction.
    Port,
    /// Like `Constant`, but known to have this value in packets between pods.
    BetweenPods(u32),
    /// One byte: 1 if the destination is an address of the host.
    IsLocal,
    /// Anything else that is the same for all packets of a direction.
    Constant,
    /// Anything that differs between the packets of a direction.
    Varying,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Header {
    Link,
    Network,
    Transport,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Accept,
    /// Drop or reject.
    Refuse,
    Continue,
    Return,
    Jump(String),
    Goto(String),
}

impl Field {
    /// The ports in a TCP, UDP or SCTP header.
    pub(super) const SOURCE_PORT: Self = Self::Header(Header::Transport, 0, 2);
    pub(super) const DESTINATION_PORT: Self = Self::Header(Header::Transport, 2, 2);
}

/// The offsets of fields in an IP header, in bytes (RFC 791, section 3.1; RFC 8200, section 3).
#[derive(Clone, Copy)]
pub(super) struct IpHeader {
    pub protocol: usize,
    pub source: usize,
    pub destination: usize,
    pub address_length: usize,
}

impl IpHeader {
    pub const IPV4: Self = Self {
        protocol: 9,
        source: 12,
        destination: 16,
        address_length: 4,
    };
    pub const IPV6: Self = Self {
        protocol: 6,
        source: 8,
        destination: 24,
        address_length: 16,
    };

    pub fn of(family: IpFamily) -> Self {
        family.choose(Self::IPV4, Self::IPV6)
    }

    pub fn source_field(self) -> Field {
        Field::Header(Header::Network, self.source, self.address_length)
    }

    pub fn destination_field(self) -> Field {
        Field::Header(Header::Network, self.destination, self.address_length)
    }
}

impl Step {
    /// The value with which this step compares a register; `None` unless it is a comparison with a
    /// single value.
    pub(super) fn compared_value(&self) -> Option<&[u8]> {
        let Self::Compare { ranges, .. } = self else {
            return None;
        };
        match &ranges[..] {
            [range] if range.start() == range.end() => Some(range.start()),
            _ => None,
        }
    }
}

/// A condition that compares a field with one value.
pub(super) struct Equality<'a> {
    pub field: &'a Field,
    /// The bits that are compared; `None` for all.
    pub mask: Option<&'a [u8]>,
    pub value: &'a [u8],
    pub is_inverted: bool,
}

impl Equality<'_> {
    /// Whether all bits of the field are compared.
    pub fn is_exact(&self) -> bool {
        self.mask
            .is_none_or(|mask| mask.iter().all(|byte| *byte == 0xff))
    }
}

/// The conditions of a rule that compare a field with one value: a load, optionally a mask, and a
/// comparison. These steps are adjacent, because `nft` and iptables compare each field before they
/// load the next one.
pub(super) fn equalities(rule: &[Step]) -> impl Iterator<Item = Equality<'_>> {
    (0..rule.len()).filter_map(|position| {
        let (field, mask, comparison) = match &rule[position..] {
            [Step::Load(_, field), Step::Mask { mask, .. }, next, ..] => {
                (field, Some(&mask[..]), next)
            }
            [Step::Load(_, field), next, ..] => (field, None, next),
            _ => return None,
        };
        let Step::Compare { is_inverted, .. } = comparison else {
            return None;
        };
        Some(Equality {
            field,
            mask,
            value: comparison.compared_value()?,
            is_inverted: *is_inverted,
        })
    })
}

/// The steps that compare a field with a value in the bits of a mask.
pub(super) fn compare_masked(
    field: Field,
    mask: &[u8],
    value: &[u8],
    is_inverted: bool,
) -> [Step; 3] {
    let value: Vec<u8> = value
        .iter()
        .zip(mask)
        .map(|(byte, mask)| byte & mask)
        .collect();
    [
        Step::Load(SCRATCH, field),
        Step::Mask {
            from: SCRATCH,
            to: SCRATCH,
            mask: mask.to_vec(),
            xor: vec![0; mask.len()],
        },
        Step::Compare {
            register: SCRATCH,
            ranges: vec![value.clone()..=value],
            is_inverted,
        },
    ]
}

/// Builds steps that match if a field has any of these bits set, or none if `is_inverted`.
pub(super) fn has_any_bit(field: Field, bits: &[u8], is_inverted: bool) -> [Step; 3] {
    // The masked field differs from zero.
    compare_masked(field, bits, &vec![0; bits.len()], !is_inverted)
}
