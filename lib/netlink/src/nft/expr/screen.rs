//! Matches with which a rule fails cheaply for ordinary packets.
//!
//! The kernel loads, masks and compares header fields of up to four aligned bytes inline
//! (`nft_do_chain` in net/netfilter/nf_tables_core.c). Every other expression is a call, also the
//! test of the family that `ip saddr` implies. A *screen* uses only such fields. It matches all
//! packets that it describes, and a few others, so it may only lead to rules with exact matches.

use base::IpFamily;
use ipnetwork::IpNetwork;

use super::{AddressField, Expr, NETWORK_HEADER, Op, compare_with, load_payload, mask};
use crate::attributes::octets;

const WORD: u8 = 4;

impl Expr {
    /// A screen for the packets to `network` from other addresses of its family.
    pub fn may_enter(network: IpNetwork) -> Self {
        first_word(AddressField::Destination, network, Op::Equal)
            .then(outside(AddressField::Source, network))
    }
}

fn outside(field: AddressField, network: IpNetwork) -> Expr {
    if network.prefix() <= WORD * 8 {
        first_word(field, network, Op::NotEqual)
    } else {
        Expr::masked(field, network, Op::NotEqual)
    }
}

/// Compares the first word of an address with that of `network`, whatever the packet's family is.
fn first_word(field: AddressField, network: IpNetwork, op: Op) -> Expr {
    let word = |address| octets(address)[..WORD.into()].to_vec();
    let offset = field.offset(IpFamily::of(network.ip()));
    Expr(vec![
        load_payload(NETWORK_HEADER, offset, WORD.into()),
        mask(word(network.mask())),
        compare_with(word(network.network()), op),
    ])
}
