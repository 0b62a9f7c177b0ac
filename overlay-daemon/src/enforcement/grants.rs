//! The sets with the addresses that pods have resolved, for the [`compiled`](super::compiled) rules with domain names.

use domain_rules::{Grant, GrantChanges};
use netlink::nft::{
    Concatenation, Element, Expr, Handle, IpFamily, Key, KeyPart, Op, Table, Transaction, Type,
};
use policy::Domains;

fn set(family: IpFamily) -> &'static str {
    family.choose("resolved4", "resolved6")
}

pub fn add_sets(transaction: &mut Transaction) {
    for family in IpFamily::ALL {
        transaction.add_set(
            set(family),
            family.choose(Type::Ipv4PairNumbered, Type::Ipv6PairNumbered),
        );
    }
}

/// No answer opens an address of this host, including those that its Node does not list.
pub(super) fn matches(domains: &Domains) -> Vec<Expr> {
    let granted = |family, is_expired| {
        let [high, low] = halves(domains.number(is_expired)).map(KeyPart::Number);
        Concatenation::new(family, &[KeyPart::Source, KeyPart::Destination, high, low])
            .in_set(set(family))
    };
    let of_family = |family| {
        [
            granted(family, false).then(Expr::destination_is_remote(Op::Equal)),
            Expr::ct_status_confirmed().then(granted(family, true)),
        ]
    };
    IpFamily::ALL.into_iter().flat_map(of_family).collect()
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
        transaction.delete_elements(set(family), &elements(&changes.removed));
        transaction.add_elements(set(family), &elements(&changes.added));
    }
}

/// # Errors
/// If a dump fails.
pub fn read(table: Table) -> netlink::Result<Vec<Grant>> {
    let (mut handle, mut grants) = (Handle::new()?, Vec::new());
    for family in IpFamily::ALL {
        grants.extend(
            handle
                .elements(table, set(family))?
                .into_iter()
                .filter_map(|element| decode(element, family)),
        );
    }
    Ok(grants)
}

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

fn halves(number: u64) -> [u32; 2] {
    [(number >> 32) as u32, number as u32]
}
