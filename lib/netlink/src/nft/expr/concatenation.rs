//! Lookups with keys that consist of several parts, as load balancing needs them.

use std::net::IpAddr;
use std::time::Duration;

use base::IpFamily;
use netlink_packet_core::NLA_F_NESTED;
use netlink_packet_netfilter::nftables::{Expressions, Lookup, MetaKey, Register};

use super::rewrite::{IPV4_SOURCE, IPV6_SOURCE, load_original, load_reply};
use super::{Expr, NETWORK_HEADER, Step, TRANSPORT_HEADER, attribute, bytes, untyped};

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
    /// `@nh,96,128`, or `@nh,256,128` for IPv6: the `excerpt` of a logged packet.
    Excerpt,
    /// `ct original ip saddr`.
    OriginalSource,
    /// `ct original ip daddr`.
    OriginalDestination,
    /// `ct original proto-dst`. `nft` can load it only after a match of one protocol.
    OriginalPort,
    /// `ct reply ip saddr`.
    ReplySource,
    /// `ct reply proto-src`.
    ReplySourcePort,
    /// `numgen random mod N`, for the maps with the type `Ipv4ServiceSlot` or `Ipv6ServiceSlot`.
    Random(u32),
    /// `meta mark & 0 | N`, because `nft` cannot list an immediate value in a concatenation. It can load this one only for sets.
    Number(u32),
}

impl KeyPart {
    /// The position of [`Self::Excerpt`] in the network header, in bytes.
    pub(crate) fn excerpt_offset(family: IpFamily) -> u8 {
        family.choose(12, 32)
    }
}

/// A key of at most 44 bytes, for packets of one address family.
#[derive(Clone, Debug)]
pub struct Concatenation {
    family: IpFamily,
    parts: Vec<KeyPart>,
}

/// The index of a register of four bytes.
#[derive(Clone, Copy)]
struct Position(u32);

impl Concatenation {
    /// The key with these parts.
    pub fn new(family: IpFamily, parts: &[KeyPart]) -> Self {
        Self {
            family,
            parts: parts.to_vec(),
        }
    }

    /// `KEY . PART`.
    #[must_use]
    pub fn and(&self, part: KeyPart) -> Self {
        Self::new(self.family, &[&self.parts[..], &[part]].concat())
    }

    /// `KEY @SET`.
    pub fn in_set(&self, set: &str) -> Expr {
        self.loaded().0.then(Expr(vec![super::member(set)]))
    }

    /// `KEY != @SET`.
    pub fn not_in_set(&self, set: &str) -> Expr {
        self.loaded().0.but_not_in_set(set)
    }

    /// `dnat ip to KEY map @MAP`. The next rule applies if the map lacks the key.
    pub fn dnat(&self, map: &str) -> Expr {
        self.loaded().0.then(Expr::dnat_by_map(self.family, map))
    }

    /// `ip saddr set KEY map @MAP`. Recent kernels reject it in user namespaces.
    pub fn set_source(&self, map: &str) -> Expr {
        let lookup = Expressions::Lookup(vec![
            Lookup::Set(map.to_owned()),
            Lookup::SourceRegister(Register::Reg1),
            Lookup::DestinationRegister(Register::Reg1),
        ]);
        let source = self.family.choose(IPV4_SOURCE, IPV6_SOURCE);
        let steps = vec![lookup.into(), source.store()];
        self.loaded().0.then(Expr(steps))
    }

    /// `update @MAP { KEY timeout TIMEOUT : ct reply ip saddr . ct reply proto-src }`. An existing element keeps its value.
    ///
    /// With `th dport` as the value, `nft` would omit the match of the protocol from its listing, which it needs to load the key.
    pub fn record_destination(&self, map: &str, timeout: Duration) -> Expr {
        self.record(
            map,
            &[KeyPart::ReplySource, KeyPart::ReplySourcePort],
            timeout,
        )
    }

    /// The same with any value of at most 20 bytes, or with none for a set.
    pub fn record(&self, map: &str, parts: &[KeyPart], timeout: Duration) -> Expr {
        /// `NFTA_DYNSET_SET_NAME`, `_OP`, `_SREG_KEY`, `_SREG_DATA`, `_TIMEOUT`; `NFT_DYNSET_OP_UPDATE`.
        const FIELDS: [u16; 5] = [1, 3, 4, 5, 6];
        const UPDATE: u32 = 1;
        let (mut rule, value) = self.loaded();
        self.load(parts, value, &mut rule.0);
        let milliseconds = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let fields = [
            attribute(FIELDS[0], &[map.as_bytes(), &[0]].concat()),
            attribute(FIELDS[1], &UPDATE.to_be_bytes()),
            attribute(FIELDS[2], &u32::from(Register::Reg1).to_be_bytes()),
            if parts.is_empty() {
                Vec::new()
            } else {
                attribute(FIELDS[3], &value.register().to_be_bytes())
            },
            attribute(FIELDS[4], &milliseconds.to_be_bytes()),
        ];
        rule.then(Expr(vec![Step::new("dynset", fields.concat())]))
    }

    /// The expressions that load the key, and the first free register.
    fn loaded(&self) -> (Expr, Position) {
        let mut rule = Expr::of_family(self.family);
        let end = self.load(&self.parts, Position(0), &mut rule.0);
        (rule, end)
    }

    fn load(&self, parts: &[KeyPart], mut at: Position, steps: &mut Vec<Step>) -> Position {
        /// `NFT_CT_PROTO_SRC`, `NFT_CT_PROTO_DST`.
        const CT_SOURCE_PORT: u32 = 11;
        const CT_PORT: u32 = 12;
        // The offset of the source in the header, the length of an address, and `NFT_CT_SRC_IP` or `NFT_CT_SRC_IP6`.
        let (source, length, ct_source) = match self.family {
            IpFamily::Ipv4 => (12, 4, 19),
            IpFamily::Ipv6 => (8, 16, 21),
        };
        for part in parts {
            let (step, size) = match *part {
                KeyPart::Source | KeyPart::MaskedSource(_) => {
                    (at.payload(NETWORK_HEADER, source, length), length)
                }
                KeyPart::Destination => {
                    (at.payload(NETWORK_HEADER, source + length, length), length)
                }
                KeyPart::Protocol => (at.meta(MetaKey::L4Proto), 4),
                KeyPart::Port => (at.payload(TRANSPORT_HEADER, 2, 2), 4),
                KeyPart::SourcePort => (at.payload(TRANSPORT_HEADER, 0, 2), 4),
                KeyPart::OriginalSource => (at.original(ct_source), length),
                KeyPart::Excerpt => {
                    let offset = KeyPart::excerpt_offset(self.family);
                    (at.payload(NETWORK_HEADER, offset.into(), 16), 16)
                }
                KeyPart::OriginalDestination => (at.original(ct_source + 1), length),
                KeyPart::OriginalPort => (at.original(CT_PORT), 4),
                KeyPart::ReplySource => (load_reply(ct_source, at.register()), length),
                KeyPart::ReplySourcePort => (load_reply(CT_SOURCE_PORT, at.register()), 4),
                KeyPart::Random(modulus) => (at.random(modulus), 4),
                KeyPart::Number(_) => (at.meta(MetaKey::Mark), 4),
            };
            steps.push(step);
            match *part {
                KeyPart::MaskedSource(mask) => {
                    let mask = bytes(mask);
                    steps.push(at.bitwise(&mask, &vec![0; mask.len()]));
                }
                KeyPart::Number(number) => steps.push(at.bitwise(&[0; 4], &number.to_ne_bytes())),
                _ => {}
            }
            at.0 += size / 4;
        }
        at
    }
}

impl Position {
    /// As the kernel reports it: each fourth register has the number of one with 16 bytes (`nft_dump_register`).
    fn register(self) -> u32 {
        /// `NFT_REG_1`, `NFT_REG32_00`.
        const WIDE: u32 = 1;
        const NARROW: u32 = 8;
        if self.0.is_multiple_of(4) {
            WIDE + self.0 / 4
        } else {
            NARROW + self.0
        }
    }

    /// `NFTA_PAYLOAD_DREG`, `_BASE`, `_OFFSET`, `_LEN`.
    fn payload(self, base: u32, offset: u32, length: u32) -> Step {
        untyped(
            "payload",
            &[(1, self.register()), (2, base), (3, offset), (4, length)],
        )
    }

    /// `NFTA_META_DREG`, `_KEY`.
    fn meta(self, key: MetaKey) -> Step {
        untyped("meta", &[(1, self.register()), (2, key.into())])
    }

    fn original(self, key: u32) -> Step {
        load_original(key, self.register())
    }

    /// `NFTA_NG_DREG`, `_MODULUS`, `_TYPE` with `NFT_NG_RANDOM`, `_OFFSET`.
    fn random(self, modulus: u32) -> Step {
        untyped(
            "numgen",
            &[(1, self.register()), (2, modulus), (3, 1), (4, 0)],
        )
    }

    /// `NFTA_BITWISE_SREG`, `_DREG`, `_LEN`, `_MASK` and `_XOR`, the last two with `NFTA_DATA_VALUE`.
    fn bitwise(self, mask: &[u8], xor: &[u8]) -> Step {
        let length = u32::try_from(mask.len()).unwrap_or_default();
        let fields = [
            attribute(1, &self.register().to_be_bytes()),
            attribute(2, &self.register().to_be_bytes()),
            attribute(3, &length.to_be_bytes()),
            attribute(4 | NLA_F_NESTED, &attribute(1, mask)),
            attribute(5 | NLA_F_NESTED, &attribute(1, xor)),
        ];
        Step::new("bitwise", fields.concat())
    }
}
