//! Cheap matches that make a rule fail early for ordinary packets.
//!
//! The kernel inlines loads, masks and comparisons on aligned header fields of up to four bytes
//! (`nft_do_chain` in net/netfilter/nf_tables_core.c). Every other expression costs a function
//! call, including the family check implied by `ip saddr` and the protocol check implied by `udp
//! dport`.
//!
//! A *screen* is a prefilter that uses only such fields, as [`Expr::destination_port`] does. It
//! matches every packet that it describes plus a few others, so an exact match must follow it. A
//! base chain is cheapest if every rule starts with a screen and ordinary packets fall through to
//! the chain's policy.

use base::IpFamily;
use ipnetwork::IpNetwork;

use super::{AddressField, Expr, Op, compare, compare_with, load_payload, mask};
use crate::attributes::octets;
use crate::netfilter::{NFT_PAYLOAD_NETWORK_HEADER, NFT_PAYLOAD_TRANSPORT_HEADER};
use crate::nft::Key;

const WORD: u8 = 4;

impl Expr {
    /// A cheap prefilter for [`Self::source`].
    pub fn may_come_from(network: IpNetwork) -> Self {
        inside(AddressField::Source, network)
    }

    /// A cheap prefilter for [`Self::destination`].
    pub fn may_go_to(network: IpNetwork) -> Self {
        inside(AddressField::Destination, network)
    }

    /// A cheap prefilter for packets that go to `network` from outside it.
    pub fn may_enter(network: IpNetwork) -> Self {
        Self::may_go_to(network).then(outside(AddressField::Source, network))
    }

    /// A cheap prefilter for packets that go from `network` to outside it.
    pub fn may_leave(network: IpNetwork) -> Self {
        Self::may_come_from(network).then(outside(AddressField::Destination, network))
    }

    /// A cheap prefilter for [`Self::of_family`] that checks the IP header's version field.
    pub fn may_be_of(family: IpFamily) -> Self {
        Self(vec![
            load_payload(NFT_PAYLOAD_NETWORK_HEADER, 0, 1),
            mask(vec![0xf0]),
            compare(vec![family.choose(0x40, 0x60)]),
        ])
    }

    /// The opposite of a screen: matches most packets that have no address in `network`, and never
    /// one that does. It is therefore safe to follow directly with a verdict.
    pub fn surely_avoids(network: IpNetwork) -> Self {
        let differs = |field| word(field, network, 0, Op::NotEqual);
        differs(AddressField::Source).then(differs(AddressField::Destination))
    }

    /// Extends an interface name match to also exclude `name`, without loading the name again.
    #[must_use]
    pub fn nor_named(self, name: &str) -> Self {
        self.then(Self(vec![compare_with(
            Key::interface(name).0,
            Op::NotEqual,
        )]))
    }

    /// A cheap prefilter for ICMP messages of one type.
    pub(super) fn may_have_type(message_type: u8) -> Self {
        Self(vec![
            load_payload(NFT_PAYLOAD_TRANSPORT_HEADER, 0, 1),
            compare(vec![message_type]),
        ])
    }
}

fn inside(field: AddressField, network: IpNetwork) -> Expr {
    (0..network.prefix().div_ceil(WORD * 8))
        .map(|index| word(field, network, index, Op::Equal))
        .fold(Expr::default(), Expr::then)
}

fn outside(field: AddressField, network: IpNetwork) -> Expr {
    if network.prefix() <= WORD * 8 {
        word(field, network, 0, Op::NotEqual)
    } else {
        Expr::masked(field, network, Op::NotEqual)
    }
}

/// Compares one 32-bit word of an address with the same word of `network`, without checking the
/// packet's family.
fn word(field: AddressField, network: IpNetwork, index: u8, op: Op) -> Expr {
    let start = index * WORD;
    let bytes = |address| octets(address)[start.into()..][..WORD.into()].to_vec();
    let offset = field.offset(IpFamily::of(network.ip())) + u32::from(start);
    // The common /8 and /16 prefixes need no mask.
    if let length @ (8 | 16) = network.prefix() {
        let prefix = bytes(network.network())[..(length / 8).into()].to_vec();
        let load = load_payload(NFT_PAYLOAD_NETWORK_HEADER, offset, (length / 8).into());
        return Expr(vec![load, compare_with(prefix, op)]);
    }
    Expr(vec![
        load_payload(NFT_PAYLOAD_NETWORK_HEADER, offset, WORD.into()),
        mask(bytes(network.mask())),
        compare_with(bytes(network.network()), op),
    ])
}
