//! Lookups with concatenated keys, as needed for load balancing.

use std::net::IpAddr;
use std::time::Duration;

use base::IpFamily;
use netlink_packet_core::NLA_F_NESTED;
use netlink_packet_netfilter::nftables::{MetaKey, Register};

use super::rewrite::{IPV4_SOURCE, IPV6_SOURCE, load_original, load_reply};
use super::{
    AddressField, DESTINATION_PORT_OFFSET, Expr, NFT_CT_DST_IP, NFT_CT_DST_IP6, NFT_CT_PROTO_DST,
    SOURCE_PORT_OFFSET, Step, address_length, attribute, encode_step, is_in_set, load_payload_into,
    load_port_into, look_up, octets, update_set,
};
use crate::netfilter::{
    NFT_NG_RANDOM, NFT_PAYLOAD_NETWORK_HEADER, NFT_REG_1, NFT_REG32_00, NFTA_BITWISE_DREG,
    NFTA_BITWISE_MASK, NFTA_BITWISE_SREG, NFTA_BITWISE_XOR, NFTA_DATA_VALUE, NFTA_META_DREG,
    NFTA_META_KEY,
};

/// The length of [`KeyPart::Excerpt`] in bytes.
const EXCERPT_LENGTH: u32 = 16;

/// A part of a key. Each one is padded to a multiple of four bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyPart {
    /// `ip saddr`.
    Source,
    /// `ip saddr & MASK`.
    MaskedSource(IpAddr),
    /// `ip daddr`.
    Destination,
    /// `meta l4proto`.
    Protocol,
    /// `th dport`.
    Port,
    /// `th sport`.
    SourcePort,
    /// `@nh,96,128`, or `@nh,256,128` for IPv6: the last eight bytes of the addresses plus the next
    /// eight bytes. Whoever reads a logged packet uses them to find that packet's element in a map.
    Excerpt,
    /// `ct original ip saddr`.
    OriginalSource,
    /// `ct original ip daddr`.
    OriginalDestination,
    /// `ct original proto-dst`. `nft` only accepts this after a match on a single protocol.
    OriginalPort,
    /// `ct reply ip saddr`.
    ReplySource,
    /// `ct reply proto-src`.
    ReplySourcePort,
    /// `numgen random mod N`, for the maps with the type `Ipv4ServiceSlot` or `Ipv6ServiceSlot`.
    Random(u32),
    /// The constant N, as `meta mark & 0 | N`, because `nft` cannot list an immediate value in a
    /// concatenation. When it reloads a listing, `nft` only accepts such a key for sets.
    Number(u32),
}

impl KeyPart {
    /// The byte offset of [`Self::Excerpt`] in the network header: eight bytes before the end of
    /// the addresses.
    pub(crate) fn excerpt_offset(family: IpFamily) -> u8 {
        family.choose(12, 32)
    }

    /// The number of bytes that the part takes in a key.
    fn padded_length(self, family: IpFamily) -> u32 {
        match self {
            Self::Source
            | Self::MaskedSource(_)
            | Self::Destination
            | Self::OriginalSource
            | Self::OriginalDestination
            | Self::ReplySource => address_length(family),
            Self::Excerpt => EXCERPT_LENGTH,
            Self::Protocol
            | Self::Port
            | Self::SourcePort
            | Self::OriginalPort
            | Self::ReplySourcePort
            | Self::Random(_)
            | Self::Number(_) => 4,
        }
    }
}

/// A key of at most 44 bytes, for packets of one address family.
#[derive(Clone, Debug)]
pub struct Concatenation {
    family: IpFamily,
    parts: Vec<KeyPart>,
    /// Whether the key is used in a table of the `bridge` family.
    is_in_frame: bool,
}

/// A position in a key or value: the zero-based index of a 4-byte register.
#[derive(Clone, Copy)]
struct Position(u32);

impl Concatenation {
    pub fn new(family: IpFamily, parts: &[KeyPart]) -> Self {
        Self {
            family,
            parts: parts.to_vec(),
            is_in_frame: false,
        }
    }

    /// A key for a `bridge` table, where the frame's EtherType determines the address family.
    pub fn in_frame(family: IpFamily, parts: &[KeyPart]) -> Self {
        Self {
            is_in_frame: true,
            ..Self::new(family, parts)
        }
    }

    /// `KEY . PART`.
    #[must_use]
    pub fn and(&self, part: KeyPart) -> Self {
        let mut key = self.clone();
        key.parts.push(part);
        key
    }

    /// `KEY @SET`.
    pub fn in_set(&self, set: &str) -> Expr {
        self.load_key().then(Expr(vec![is_in_set(set)]))
    }

    /// `KEY != @SET`.
    pub fn not_in_set(&self, set: &str) -> Expr {
        self.load_key().but_not_in_set(set)
    }

    /// `dnat ip to KEY map @MAP`. The next rule applies if the map lacks the key.
    pub fn dnat(&self, map: &str) -> Expr {
        self.load_key().then(Expr::dnat_by_map(self.family, map))
    }

    /// `ip saddr set KEY map @MAP`. Recent kernels reject this statement in user namespaces.
    pub fn set_source(&self, map: &str) -> Expr {
        let source = self.family.choose(IPV4_SOURCE, IPV6_SOURCE);
        let steps = vec![look_up(map, Register::Reg1), source.store()];
        self.load_key().then(Expr(steps))
    }

    /// `update @MAP { KEY timeout TIMEOUT : ct reply ip saddr . ct reply proto-src }`. An existing
    /// element keeps its value.
    ///
    /// The reply direction's source is the destination after NAT. We avoid reading the value from
    /// the packet: with `th dport` as the value, `nft` would drop the protocol match from its
    /// listing, and then be unable to load that listing again.
    pub fn record_destination(&self, map: &str, timeout: Duration) -> Expr {
        self.record(
            map,
            &[KeyPart::ReplySource, KeyPart::ReplySourcePort],
            timeout,
        )
    }

    /// `update @MAP { KEY timeout TIMEOUT : PARTS }`. The value has at most 20 bytes; without
    /// `parts`, `map` is a set. An existing element keeps its value.
    pub fn record(&self, map: &str, parts: &[KeyPart], timeout: Duration) -> Expr {
        const NFTA_DYNSET_SREG_DATA: u16 = 5;
        const NFTA_DYNSET_TIMEOUT: u16 = 6;
        let mut rule = self.family_check();
        let value_position = self.push_loads(&self.parts, Position(0), &mut rule.0);
        self.push_loads(parts, value_position, &mut rule.0);
        let milliseconds = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let mut fields = Vec::new();
        if !parts.is_empty() {
            fields.push(attribute(
                NFTA_DYNSET_SREG_DATA,
                &value_position.register().to_be_bytes(),
            ));
        }
        fields.push(attribute(NFTA_DYNSET_TIMEOUT, &milliseconds.to_be_bytes()));
        rule.then(Expr(vec![update_set(map, &fields.concat())]))
    }

    fn family_check(&self) -> Expr {
        if self.is_in_frame {
            Expr::frame_of_family(self.family)
        } else {
            Expr::of_family(self.family)
        }
    }

    /// Checks the address family, then loads the key starting at the first register.
    fn load_key(&self) -> Expr {
        let mut rule = self.family_check();
        self.push_loads(&self.parts, Position(0), &mut rule.0);
        rule
    }

    /// Appends the steps that load `parts` into consecutive registers, starting at `at`. Returns
    /// the next free position.
    fn push_loads(&self, parts: &[KeyPart], mut at: Position, steps: &mut Vec<Step>) -> Position {
        for part in parts {
            steps.push(self.load_part(*part, at));
            match *part {
                KeyPart::MaskedSource(mask) => {
                    let mask = octets(mask);
                    steps.push(at.mask_and_xor(&mask, &vec![0; mask.len()]));
                }
                KeyPart::Number(number) => {
                    steps.push(at.mask_and_xor(&[0; 4], &number.to_ne_bytes()))
                }
                _ => {}
            }
            at.0 += part.padded_length(self.family) / 4;
        }
        at
    }

    /// The step that loads one part at a position. A masked source and a number need a second step.
    fn load_part(&self, part: KeyPart, at: Position) -> Step {
        const NFT_CT_PROTO_SRC: u32 = 11;
        const NFT_CT_SRC_IP: u32 = 19;
        const NFT_CT_SRC_IP6: u32 = 21;
        let family = self.family;
        let register = Register::from(at.register());
        let ct_source = family.choose(NFT_CT_SRC_IP, NFT_CT_SRC_IP6);
        let ct_destination = family.choose(NFT_CT_DST_IP, NFT_CT_DST_IP6);
        match part {
            KeyPart::Source | KeyPart::MaskedSource(_) => {
                AddressField::Source.load_into(register, family)
            }
            KeyPart::Destination => AddressField::Destination.load_into(register, family),
            KeyPart::Protocol => at.load_meta(MetaKey::L4Proto),
            KeyPart::Port => load_port_into(register, DESTINATION_PORT_OFFSET),
            KeyPart::SourcePort => load_port_into(register, SOURCE_PORT_OFFSET),
            KeyPart::Excerpt => {
                let offset = KeyPart::excerpt_offset(family);
                load_payload_into(
                    register,
                    NFT_PAYLOAD_NETWORK_HEADER,
                    offset.into(),
                    EXCERPT_LENGTH,
                )
            }
            KeyPart::OriginalSource => load_original(ct_source, at.register()),
            KeyPart::OriginalDestination => load_original(ct_destination, at.register()),
            KeyPart::OriginalPort => load_original(NFT_CT_PROTO_DST, at.register()),
            KeyPart::ReplySource => load_reply(ct_source, at.register()),
            KeyPart::ReplySourcePort => load_reply(NFT_CT_PROTO_SRC, at.register()),
            KeyPart::Random(modulus) => at.load_random(modulus),
            // The mark is only a placeholder, which `push_loads` masks away and replaces with the
            // number.
            KeyPart::Number(_) => at.load_meta(MetaKey::Mark),
        }
    }
}

impl Position {
    /// The register number for this position, as the kernel reports it: every fourth register goes
    /// by the number of the 16-byte register that starts there (`nft_dump_register`).
    fn register(self) -> u32 {
        if self.0.is_multiple_of(4) {
            NFT_REG_1 + self.0 / 4
        } else {
            NFT_REG32_00 + self.0
        }
    }

    fn load_meta(self, key: MetaKey) -> Step {
        let fields = [
            (NFTA_META_DREG, self.register()),
            (NFTA_META_KEY, key.into()),
        ];
        encode_step("meta", &fields)
    }

    /// Loads a random number below `modulus`.
    fn load_random(self, modulus: u32) -> Step {
        const NFTA_NG_DREG: u16 = 1;
        const NFTA_NG_MODULUS: u16 = 2;
        const NFTA_NG_TYPE: u16 = 3;
        const NFTA_NG_OFFSET: u16 = 4;
        let fields = [
            (NFTA_NG_DREG, self.register()),
            (NFTA_NG_MODULUS, modulus),
            (NFTA_NG_TYPE, NFT_NG_RANDOM),
            (NFTA_NG_OFFSET, 0),
        ];
        encode_step("numgen", &fields)
    }

    /// Replaces the value at this position with `(value & mask) ^ xor`.
    fn mask_and_xor(self, mask: &[u8], xor: &[u8]) -> Step {
        const NFTA_BITWISE_LEN: u16 = 3;
        // A mask has at most 16 bytes.
        let length = u32::try_from(mask.len()).unwrap_or(u32::MAX);
        let fields = [
            attribute(NFTA_BITWISE_SREG, &self.register().to_be_bytes()),
            attribute(NFTA_BITWISE_DREG, &self.register().to_be_bytes()),
            attribute(NFTA_BITWISE_LEN, &length.to_be_bytes()),
            attribute(
                NFTA_BITWISE_MASK | NLA_F_NESTED,
                &attribute(NFTA_DATA_VALUE, mask),
            ),
            attribute(
                NFTA_BITWISE_XOR | NLA_F_NESTED,
                &attribute(NFTA_DATA_VALUE, xor),
            ),
        ];
        Step::new("bitwise", fields.concat())
    }
}
