//! Rules as programs for the registers of nftables, without the details that do not matter for the evaluation.

use std::net::SocketAddr;
use std::ops::RangeInclusive;

use super::bits::Truth;

/// The steps of a rule. The first condition that is false ends it.
pub(crate) type Rule = Vec<Step>;

/// The offset of a register in bytes.
pub(crate) type Register = usize;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Load(Register, Field),
    /// `to = (from & mask) ^ xor`.
    Mask {
        from: Register,
        to: Register,
        mask: Vec<u8>,
        xor: Vec<u8>,
    },
    /// Any other function.
    Derive {
        from: Register,
        to: Register,
    },
    /// Whether the register is in one of the ranges, or with `is_inverted` in none.
    Compare {
        register: Register,
        ranges: Vec<RangeInclusive<Vec<u8>>>,
        is_inverted: bool,
    },
    /// Any other condition on a register.
    Test(Register),
    /// The previous step has looked up this set, whose elements can have statements of their own.
    Set(SetId),
    /// A condition of iptables that is not evaluated.
    Condition(Truth),
    /// Sets a mark or the priority, to the value of a register or else to a constant.
    Assign(Option<Register>),
    Comment(String),
    Counter,
    Log,
    /// A statement that has a state or an effect for each packet, with its name.
    Effect(String),
    /// Destination NAT to one of these addresses.
    Translate(Vec<SocketAddr>),
    Verdict(Verdict),
    /// A verdict map. An element without a key is an interval or a default.
    Dispatch(Register, Vec<(Option<Vec<u8>>, Verdict)>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SetId {
    /// A name in the table of the rule.
    Nftables(String),
    /// An index, which `ipset swap` can give to another set.
    Ipset(u16),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Field {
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
    State,
    /// The state as the match `conntrack` of iptables numbers it, with the states for NAT.
    IptablesState,
    Direction,
    Status,
    Mark,
    /// A property of the source or of the input port, such as the type of the address. The same for all packets of a direction.
    Origin,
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

impl Step {
    /// The value of a comparison with a single value.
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
        self.mask.into_iter().flatten().all(|byte| *byte == 0xff)
    }
}

/// `nft` and iptables compare each field before they load the next one.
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
pub(super) fn masked(field: Field, mask: &[u8], value: &[u8], is_inverted: bool) -> [Step; 3] {
    let value: Vec<u8> = value
        .iter()
        .zip(mask)
        .map(|(byte, mask)| byte & mask)
        .collect();
    [
        Step::Load(0, field),
        Step::Mask {
            from: 0,
            to: 0,
            mask: mask.to_vec(),
            xor: vec![0; mask.len()],
        },
        Step::Compare {
            register: 0,
            ranges: vec![value.clone()..=value],
            is_inverted,
        },
    ]
}
