//! The sets with the addresses that pods have resolved, for the [`compiled`](super::compiled) rules
//! with domain names.
//!
//! Each grant's comment stores the TTL and the name, so that the next daemon can restore them.

use domain_rules::{Grant, GrantChanges};
use netlink::nft::{
    Concatenation, Element, Expr, Handle, IpFamily, Key, KeyPart, Op, Table, Transaction, Type,
};
use policy::Domains;

fn set_name(family: IpFamily) -> &'static str {
    family.choose("resolved4", "resolved6")
}

/// Adds the empty sets. An element's key consists of the pod's address, the resolved address, and
/// the domain list's number, split into two halves.
pub fn add_sets(transaction: &mut Transaction) {
    for family in IpFamily::ALL {
        transaction.add_set(
            set_name(family),
            family.choose(Type::Ipv4PairNumbered, Type::Ipv6PairNumbered),
        );
    }
}

/// The alternative matches for a rule with domain names. A valid grant allows any connection; an
/// expired one only allows existing connections. A DNS answer never grants access to this host's
/// own addresses, even ones that its Node does not list.
pub(super) fn matches(domains: &Domains) -> Vec<Expr> {
    let valid = domains.valid_number();
    let expired = domains.expired_number();
    let mut matches = Vec::new();
    for family in IpFamily::ALL {
        matches.push(is_granted(family, valid).then(Expr::destination_is_remote(Op::Equal)));
        matches.push(Expr::ct_status_confirmed().then(is_granted(family, expired)));
    }
    matches
}

/// Matches the packets whose source and destination have a grant with this number.
fn is_granted(family: IpFamily, number: u64) -> Expr {
    let [high, low] = halves(number).map(KeyPart::Number);
    Concatenation::new(family, &[KeyPart::Source, KeyPart::Destination, high, low])
        .in_set(set_name(family))
}

pub fn change(transaction: &mut Transaction, changes: &GrantChanges) {
    for family in IpFamily::ALL {
        let elements = |grants: &[Grant]| {
            Vec::from_iter(
                grants
                    .iter()
                    .filter(|grant| IpFamily::of(grant.pod) == family)
                    .map(encode),
            )
        };
        transaction.delete_elements(set_name(family), &elements(&changes.removed));
        transaction.add_elements(set_name(family), &elements(&changes.added));
    }
}

pub fn read(table: Table) -> netlink::Result<Vec<Grant>> {
    let mut handle = Handle::new()?;
    let mut grants = Vec::new();
    for family in IpFamily::ALL {
        grants.extend(
            handle
                .elements(table, set_name(family))?
                .into_iter()
                .filter_map(|element| decode(element, family)),
        );
    }
    Ok(grants)
}

/// Encodes a grant as a set element. The key's parts must be in the same order as in
/// [`is_granted`], and later daemons read this format.
fn encode(grant: &Grant) -> Element {
    let [high, low] = halves(grant.number);
    Element {
        key: Key::from(grant.pod)
            .with_address(grant.address)
            .numbered(high)
            .numbered(low),
        value: None,
        comment: Some(grant.comment.clone()).filter(|comment| !comment.is_empty()),
    }
}

/// The inverse of [`encode`]; `None` for an element with another key, or without a comment.
fn decode(element: Element, family: IpFamily) -> Option<Grant> {
    let (key, low) = element.key.split_number()?;
    let (key, high) = key.split_number()?;
    let (pod, address) = key.split_address(family)?;
    Some(Grant {
        pod: pod.address()?,
        address,
        number: u64::from(high) << 32 | u64::from(low),
        comment: element.comment?,
    })
}

/// The upper and the lower 32 bits.
fn halves(number: u64) -> [u32; 2] {
    [(number >> 32) as u32, number as u32]
}
