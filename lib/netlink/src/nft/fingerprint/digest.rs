//! Digests of nftables objects that come out the same for a request and for the kernel's dump of
//! the result.
//!
//! A dump has the attributes in another order, lacks `NLA_F_NESTED`, adds optional attributes with
//! the value zero, and renumbers registers. The constants come from
//! include/uapi/linux/netfilter/nf_tables.h.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::attributes::{as_array, each_attribute, find_attribute};
use crate::netfilter::{
    NF_ACCEPT, NFT_REG_1, NFT_REG32_00, NFTA_CHAIN_HOOK, NFTA_CHAIN_POLICY, NFTA_CHAIN_TYPE,
    NFTA_DATA_VERDICT, NFTA_EXPR_DATA, NFTA_EXPR_NAME, NFTA_RULE_EXPRESSIONS, NFTA_RULE_USERDATA,
    NFTA_SET_ELEM_DATA, NFTA_SET_ELEM_FLAGS, NFTA_SET_ELEM_KEY, NFTA_SET_ELEM_KEY_END,
    NFTA_SET_ELEM_LIST_ELEMENTS,
};
use crate::nft::message::find_name;

/// `NFTA_SET_FLAGS`.
const SET_FLAGS: u16 = 3;

/// The digest of a table's flags and comment.
pub(super) fn table(attributes: &[u8]) -> u64 {
    const FLAGS: u16 = 2;
    const USER_DATA: u16 = 6;
    unordered(attributes, |kind, value| match kind {
        FLAGS | USER_DATA => scalar(value),
        _ => None,
    })
}

/// The digest of a chain's hook, policy, type and comment.
pub(super) fn chain(attributes: &[u8]) -> u64 {
    const NFTA_CHAIN_USERDATA: u16 = 12;
    unordered(attributes, |kind, value| match kind {
        NFTA_CHAIN_HOOK => Some(scalars(value)),
        // A request omits the default policy, but a dump has it. `scalar` would skip the policy
        // `drop`, which is 0.
        NFTA_CHAIN_POLICY if number(value) != NF_ACCEPT => Some(hash(value)),
        NFTA_CHAIN_TYPE | NFTA_CHAIN_USERDATA => scalar(value),
        _ => None,
    })
}

/// Extends `rules`, the digest of a chain's rules so far, with one more rule.
pub(super) fn append_rule(rules: u64, attributes: &[u8]) -> u64 {
    let rule = unordered(attributes, |kind, value| match kind {
        NFTA_RULE_EXPRESSIONS => {
            let expressions = each_attribute(value).map(|(_, value)| expression(value));
            expressions.reduce(|previous, next| hash((previous, next)))
        }
        NFTA_RULE_USERDATA => scalar(value),
        _ => None,
    });
    hash((rules, rule))
}

/// The digest of one expression in a rule, ignoring anything that the kernel changes or adds.
fn expression(attributes: &[u8]) -> u64 {
    let expression_name = find_name(attributes, NFTA_EXPR_NAME);
    let fields = unordered(find_attribute(attributes, NFTA_EXPR_DATA), |kind, value| {
        match (expression_name, kind) {
            // The counts change with each packet.
            ("counter", _) => None,
            // `NFTA_…_DREG`, `NFTA_…_SREG`, `NFTA_NAT_REG_…_MIN`.
            ("immediate" | "payload" | "meta", 1) | ("lookup", 2 | 3) | ("nat", 3 | 5) => {
                Some(register(value))
            }
            // `NFTA_NAT_REG_…_MAX`, `NFTA_NAT_FLAGS`: the kernel derives them from the others.
            ("nat", 4 | 6 | 7) => None,
            // `NFTA_IMMEDIATE_DATA`.
            ("immediate", 2) => Some(data(value)),
            // `NFTA_DYNSET_EXPR`. The kernel allows no dynset within a dynset.
            ("dynset", 7) if find_name(value, NFTA_EXPR_NAME) != "dynset" => {
                Some(expression(value))
            }
            _ => scalar(value),
        }
    });
    hash((expression_name, fields))
}

/// The digest of a register number. Every fourth 32-bit register also starts a 128-bit register,
/// which is how `nft_dump_register` reports it, so both numbers get the same digest.
fn register(value: &[u8]) -> u64 {
    let register = number(value);
    match register.checked_sub(NFT_REG32_00) {
        Some(offset) if offset % 4 == 0 => hash(NFT_REG_1 + offset / 4),
        _ => hash(register),
    }
}

/// The digest of a constant or a verdict. Unlike with `scalar`, every byte of a constant counts,
/// even zeros.
fn data(attributes: &[u8]) -> u64 {
    unordered(attributes, |kind, value| match kind {
        NFTA_DATA_VERDICT => Some(scalars(value)),
        _ => Some(hash(value)),
    })
}

/// The digest of a set's definition, without its name and its elements.
pub(super) fn set(attributes: &[u8]) -> u64 {
    const DATA_TYPE: u16 = 6;
    const POLICY: u16 = 8;
    const DESCRIPTION: u16 = 9;
    const TIMEOUT: u16 = 11;
    const USER_DATA: u16 = 13;
    const EXPRESSION: u16 = 17;
    const EXPRESSIONS: u16 = 18;
    unordered(attributes, |kind, value| match kind {
        // These ranges include the key type, the key length and the garbage collection interval.
        SET_FLAGS..=DATA_TYPE | POLICY | TIMEOUT..=USER_DATA => scalar(value),
        // An empty description equals a missing one.
        DESCRIPTION => Some(scalars(value)).filter(|digest| *digest != 0),
        // Our sets have no expressions, so their mere presence is a difference.
        EXPRESSION | EXPRESSIONS => Some(0),
        _ => None,
    })
}

/// Whether rules add elements to the set with these attributes.
pub(super) fn is_dynamic_set(attributes: &[u8]) -> bool {
    /// `NFT_SET_EVAL`.
    const DYNAMIC: u32 = 0x20;
    number(find_attribute(attributes, SET_FLAGS)) & DYNAMIC != 0
}

pub(super) struct ElementDigest {
    pub key: u64,
    /// The digest of all other attributes, such as the value and the comment; `None` if the element
    /// has none.
    pub value: Option<u64>,
}

pub(super) fn elements(attributes: &[u8]) -> impl Iterator<Item = ElementDigest> {
    each_attribute(find_attribute(attributes, NFTA_SET_ELEM_LIST_ELEMENTS)).map(|(_, element)| {
        let key = unordered(element, |kind, value| match kind {
            NFTA_SET_ELEM_KEY | NFTA_SET_ELEM_FLAGS | NFTA_SET_ELEM_KEY_END => scalar(value),
            _ => None,
        });
        let value = unordered(element, |kind, value| match kind {
            NFTA_SET_ELEM_KEY | NFTA_SET_ELEM_FLAGS | NFTA_SET_ELEM_KEY_END => None,
            NFTA_SET_ELEM_DATA => Some(data(value)),
            _ => scalar(value),
        });
        ElementDigest {
            key: hash(key),
            value: (value != 0).then_some(value),
        }
    })
}

/// Combines the digests of attributes regardless of their order; 0 if `digest` skips all of them.
fn unordered(attributes: &[u8], digest: impl Fn(u16, &[u8]) -> Option<u64>) -> u64 {
    let mut sum = 0_u64;
    for (kind, value) in each_attribute(attributes) {
        if let Some(of_value) = digest(kind, value) {
            sum = sum.wrapping_add(hash((kind, of_value)));
        }
    }
    sum
}

/// The digest of attributes that are all numbers or strings.
fn scalars(attributes: &[u8]) -> u64 {
    unordered(attributes, |_, value| scalar(value))
}

/// The digest of a number or a string, without trailing zeros. `None` for zero, which equals a
/// missing attribute.
fn scalar(value: &[u8]) -> Option<u64> {
    let last = value.iter().rposition(|byte| *byte != 0)?;
    Some(hash(&value[..=last]))
}

/// A value of four bytes as a number in network byte order; 0 for any other length.
fn number(value: &[u8]) -> u32 {
    as_array(value).map_or(0, u32::from_be_bytes)
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
