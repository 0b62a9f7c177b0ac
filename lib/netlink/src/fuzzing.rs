//! Passes arbitrary bytes to each parser of kernel messages; none of them may panic. Used by the
//! tests of this crate and by `fuzz/`; not compiled into the binaries. Results and errors are
//! discarded, because only a panic is a finding.

use netlink_packet_core::NlasIterator;

use crate::nft::{Family, Table};
use crate::socket::wire::split_message;
use crate::{
    address, conntrack, fdb, link, neighbour, nexthop, nflog, nft, route, rule, socket, tc,
};

const TABLE: Table = Table::new(Family::Inet, "heddle_cni");

/// Parses all messages in a datagram and returns how many there were. `further` is an additional
/// parser, from a crate that uses [`crate::raw`].
pub fn datagram(bytes: &[u8], further: fn(&[u8])) -> usize {
    let mut rest = bytes;
    let mut messages = 0;
    while let Ok((message, behind)) = split_message(rest) {
        let _ = socket::refusal(&message);
        payload(message.payload);
        further(message.payload);
        messages += 1;
        rest = behind;
    }
    messages
}

/// Parses the payload of a message as each kind of object.
fn payload(bytes: &[u8]) {
    let _ = address::parse(bytes);
    let _ = conntrack::parse(bytes);
    let _ = conntrack::parse_entry(bytes, &mut |_| true);
    let _ = fdb::parse(bytes);
    let _ = link::mdb::parse(bytes);
    let _ = link::read::parse(bytes);
    let _ = link::settings::parse(bytes);
    if let Ok(entry) = neighbour::decode(bytes) {
        let _ = neighbour::permanent(&entry);
        let _ = crate::ManagedNeighbour::of(&entry);
    }
    let _ = nexthop::parse(bytes);
    let _ = nflog::parse(bytes);
    let _ = nft::chain::parse(TABLE, bytes);
    let _ = nft::element::parse(bytes);
    let mut fingerprint = nft::Fingerprint::default();
    // The messages that create a table, a chain, a rule, a set and elements.
    for kind in (0x0a00..=0x0a0c).step_by(3) {
        fingerprint.record(kind, bytes);
        let _ = nft::notifications::parse(kind, bytes);
    }
    let _ = nft::rule::parse(bytes);
    let _ = nft::rule::parse_handle(bytes);
    let _ = route::read::parse(bytes);
    let _ = route::reject::parse(bytes);
    let _ = rule::message::parse(bytes);
    let _ = conntrack::state::parse(bytes);
    let _ = tc::parse(bytes);
    let _ = NlasIterator::new(bytes).count();
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::socket::push_message;

    fn datagram(bytes: &[u8]) -> usize {
        super::datagram(bytes, foreign_rules::fuzzing::payload)
    }

    /// Attributes similar to those of the kernel: small type numbers, often nested, sometimes
    /// truncated.
    fn attributes() -> impl Strategy<Value = Vec<u8>> {
        let leaf = prop::collection::vec(any::<u8>(), 0..24);
        leaf.prop_recursive(4, 64, 6, |inner| {
            prop::collection::vec((0_u16..64, any::<bool>(), inner, 0_u16..8), 0..6).prop_map(
                |attributes| {
                    let mut bytes = Vec::new();
                    for (kind, nested, value, lie) in attributes {
                        // One attribute in eight has a wrong length.
                        let length = value.len() as u16 + 4 + if lie == 0 { 7 } else { 0 };
                        bytes.extend(length.to_ne_bytes());
                        bytes.extend((kind | u16::from(nested) << 15).to_ne_bytes());
                        bytes.extend(value);
                        bytes.resize(bytes.len().next_multiple_of(4), 0);
                    }
                    bytes
                },
            )
        })
    }

    fn messages() -> impl Strategy<Value = Vec<u8>> {
        let header = prop::collection::vec(any::<u8>(), 0..20);
        let message = (0_u16..0x0c20, any::<u16>(), header, attributes());
        prop::collection::vec(message, 0..4).prop_map(|messages| {
            let mut bytes = Vec::new();
            for (kind, flags, header, attributes) in messages {
                push_message(&mut bytes, kind, flags, 1, &[header, attributes].concat());
            }
            bytes
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3000))]

        #[test]
        fn random_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
            datagram(&bytes);
        }

        #[test]
        fn plausible_kernel_messages_do_not_panic(bytes in messages(), cut in any::<prop::sample::Index>()) {
            datagram(&bytes);
            datagram(&bytes[..cut.index(bytes.len() + 1)]);
        }
    }

    /// Elements whose value is not an attribute, or has a length that exceeds the element.
    #[test]
    fn truncated_elements_do_not_panic() {
        let attribute = |kind: u16, value: &[u8]| {
            let mut bytes = (value.len() as u16 + 4).to_ne_bytes().to_vec();
            bytes.extend(kind.to_ne_bytes());
            bytes.extend(value);
            bytes.resize(bytes.len().next_multiple_of(4), 0);
            bytes
        };
        for inner in [&[][..], &[1, 0, 0, 0], &[40, 0, 1, 0], &[3, 0]] {
            let element = attribute(1, &attribute(2, inner));
            let list = [vec![0; 4], attribute(3, &element)].concat();
            let mut bytes = Vec::new();
            push_message(&mut bytes, 0x0a0c, 0, 1, &list);
            assert_eq!(datagram(&bytes), 1);
        }
    }

    /// A datagram of the maximum size with the shortest messages, and one message with the shortest
    /// attributes.
    #[test]
    fn longest_datagrams_are_parsed() {
        let mut shortest = Vec::new();
        while shortest.len() < 64 * 1024 {
            push_message(&mut shortest, 16, 0, 1, &[]);
        }
        assert_eq!(datagram(&shortest), 4096);
        let attributes = [4, 0, 1, 0].repeat(16 * 1024);
        let mut one = Vec::new();
        push_message(&mut one, 16, 0, 1, &attributes);
        assert_eq!(datagram(&one), 1);
    }
}
