//! Whether a rule matches a packet of which only some fields are known.

use std::net::IpAddr;

use crate::attributes::text;
use crate::nft::rule::find;
use crate::nft::set::Key;

/// The first packet of a connection, without a mark and without NAT. `None` is an unknown value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstPacket {
    /// Source address. If it is the unspecified address, only its family is known.
    pub source: IpAddr,
    /// Destination address, likewise.
    pub destination: IpAddr,
    /// Name of the input interface.
    pub input: Option<String>,
    /// Name of the output interface.
    pub output: Option<String>,
    /// Protocol number (`IPPROTO_…`).
    pub protocol: u8,
    /// Destination port.
    pub port: Option<u16>,
}

/// Whether a rule or one of its expressions matches. The result for a rule is the minimum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Match {
    /// It does not.
    No,
    /// That depends on something unknown.
    Maybe,
    /// It does.
    Yes,
}

impl From<bool> for Match {
    fn from(matches: bool) -> Self {
        if matches { Self::Yes } else { Self::No }
    }
}

/// The value that the last expression has loaded. `nft` and `iptables` compare each value before they load the next one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Loaded {
    Unknown,
    Bytes(Vec<u8>),
    /// The state of the connection, which is `new`.
    State,
    /// The index of an interface other than the loopback interface.
    InterfaceIndex,
}

/// The bit of the state `new`, in nftables and in the matches of iptables.
const NEW: u32 = 1 << 3;

/// The result of an expression for a packet. Statements match.
pub(super) fn evaluate(
    name: &str,
    data: &[u8],
    packet: &FirstPacket,
    loaded: &mut Loaded,
) -> Match {
    // The attribute numbers are those of include/uapi/linux/netfilter/nf_tables.h.
    *loaded = match name {
        // `NFTA_META_KEY`
        "meta" => packet.meta(number(data, 2)),
        // `NFTA_PAYLOAD_BASE`, `_OFFSET`, `_LEN`
        "payload" => packet.payload(number(data, 2), number(data, 3), number(data, 4)),
        // `NFTA_CT_KEY`: `NFT_CT_STATE`, `NFT_CT_STATUS`
        "ct" => match number(data, 2) {
            0 => Loaded::State,
            2 => Loaded::Bytes(vec![0; 4]),
            _ => Loaded::Unknown,
        },
        "bitwise" => loaded.masked(data),
        "cmp" => return loaded.compare(data),
        "range" => return loaded.is_in_range(data),
        // Sets of states list those of known connections.
        "lookup" if *loaded == Loaded::State => return Match::No,
        "match" => return extension(data),
        "counter" | "log" | "notrack" | "immediate" | "reject" | "target" => return Match::Yes,
        _ => {
            *loaded = Loaded::Unknown;
            return Match::Maybe;
        }
    };
    Match::Yes
}

impl FirstPacket {
    fn meta(&self, key: u32) -> Loaded {
        let name = |name: &Option<String>| {
            let name = name.as_deref();
            name.map_or(Loaded::Unknown, |name| {
                Loaded::Bytes(Key::interface(name).0)
            })
        };
        // `enum nft_meta_keys`
        match key {
            3 => Loaded::Bytes(vec![0; 4]),
            4 | 5 => Loaded::InterfaceIndex,
            6 => name(&self.input),
            7 => name(&self.output),
            // `NFPROTO_IPV4`, `NFPROTO_IPV6`
            15 => Loaded::Bytes(vec![if self.source.is_ipv4() { 2 } else { 10 }]),
            16 => Loaded::Bytes(vec![self.protocol]),
            _ => Loaded::Unknown,
        }
    }

    fn payload(&self, base: u32, offset: u32, length: u32) -> Loaded {
        /// `NFT_PAYLOAD_NETWORK_HEADER`, `NFT_PAYLOAD_TRANSPORT_HEADER`.
        const NETWORK: u32 = 1;
        const TRANSPORT: u32 = 2;
        let address = |ip: IpAddr| (!ip.is_unspecified()).then(|| Key::from(ip).0);
        let [protocol, source, destination] = if self.source.is_ipv4() {
            [9, 12, 16]
        } else {
            [6, 8, 24]
        };
        let fields = [
            (NETWORK, protocol, Some(vec![self.protocol])),
            (NETWORK, source, address(self.source)),
            (NETWORK, destination, address(self.destination)),
            (
                TRANSPORT,
                2,
                self.port.map(|port| port.to_be_bytes().into()),
            ),
        ];
        let mut fields = fields.into_iter();
        let field = fields.find(|(header, start, _)| (*header, *start) == (base, offset));
        let bytes = field.and_then(|(_, _, bytes)| Some(bytes?.get(..length as usize)?.to_vec()));
        bytes.map_or(Loaded::Unknown, Loaded::Bytes)
    }
}

impl Loaded {
    fn bytes(&self) -> Option<Vec<u8>> {
        match self {
            Self::Bytes(bytes) => Some(bytes.clone()),
            Self::State => Some(NEW.to_ne_bytes().into()),
            Self::Unknown | Self::InterfaceIndex => None,
        }
    }

    fn masked(&self, data: &[u8]) -> Self {
        // `NFTA_BITWISE_MASK`, `NFTA_BITWISE_XOR`. Shifts have neither.
        let (mask, xor) = (constant(data, 4), constant(data, 5));
        let Some(bytes) = self.bytes().filter(|_| !mask.is_empty()) else {
            return Self::Unknown;
        };
        let operands = bytes.iter().zip(mask).zip(xor);
        Self::Bytes(
            operands
                .map(|((byte, mask), xor)| byte & mask ^ xor)
                .collect(),
        )
    }

    fn compare(&self, data: &[u8]) -> Match {
        const LOOPBACK: u32 = 1;
        // `NFTA_CMP_OP` with `enum nft_cmp_ops`, `NFTA_CMP_DATA`
        let (operator, value) = (number(data, 2), constant(data, 3));
        if *self == Self::InterfaceIndex && value == LOOPBACK.to_ne_bytes() {
            return (operator == 1).into();
        }
        let bytes = self.bytes().unwrap_or_default();
        let Some(order) = bytes.get(..value.len()).map(|bytes| bytes.cmp(&value)) else {
            return Match::Maybe;
        };
        match operator {
            0 => order.is_eq().into(),
            1 => order.is_ne().into(),
            2 => order.is_lt().into(),
            3 => order.is_le().into(),
            4 => order.is_gt().into(),
            _ => order.is_ge().into(),
        }
    }

    fn is_in_range(&self, data: &[u8]) -> Match {
        // `NFTA_RANGE_OP` with `NFT_RANGE_EQ`, `NFTA_RANGE_FROM_DATA`, `NFTA_RANGE_TO_DATA`
        let (is_inside, range) = (number(data, 2) == 0, constant(data, 3)..=constant(data, 4));
        let bytes = self.bytes();
        bytes.map_or(Match::Maybe, |bytes| {
            (range.contains(&bytes) == is_inside).into()
        })
    }
}

/// A match of iptables.
fn extension(data: &[u8]) -> Match {
    // `NFTA_MATCH_NAME`, `NFTA_MATCH_INFO`
    let info = find(data, 3);
    let field = |offset: usize| {
        let bytes = info.get(offset..).and_then(<[u8]>::first_chunk);
        bytes.map_or(0, |bytes| u32::from(u16::from_ne_bytes(*bytes)))
    };
    match text(&find(data, 1)).as_str() {
        "comment" => Match::Yes,
        "state" => (crate::attributes::number(info.get(..4).unwrap_or_default()) & NEW != 0).into(),
        // `struct xt_conntrack_mtinfo3`: `match_flags`, `invert_flags`, `state_mask`
        "conntrack" => {
            /// `XT_CONNTRACK_STATE`, and `XT_CONNTRACK_STATE_ALIAS` for `-m state`.
            const STATE: u32 = 1;
            const ALIAS: u32 = 1 << 13;
            let (flags, inverted, states) = (field(146) & !ALIAS, field(148), field(150));
            let has_state = (states & NEW != 0) != (inverted & STATE != 0);
            match flags {
                STATE => has_state.into(),
                _ if flags & STATE != 0 && !has_state => Match::No,
                _ => Match::Maybe,
            }
        }
        _ => Match::Maybe,
    }
}

/// An attribute in network byte order; `u32::MAX` if it is missing.
fn number(data: &[u8], kind: u16) -> u32 {
    find(data, kind)
        .try_into()
        .map_or(u32::MAX, u32::from_be_bytes)
}

/// An attribute that contains `NFTA_DATA_VALUE`.
fn constant(data: &[u8], kind: u16) -> Vec<u8> {
    find(&find(data, kind), 1)
}
