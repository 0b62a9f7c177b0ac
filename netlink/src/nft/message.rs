//! Tables, and the encoding that all nftables messages share.

use netlink_packet_core::{Emitable, Nla};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterProtoFamily};

use crate::request::emit;

/// `NFNL_SUBSYS_NFTABLES` in the upper byte of a message type.
pub(super) const SUBSYSTEM: u16 = 10 << 8;
pub(crate) const GET_CHAIN: u16 = SUBSYSTEM | 4;
pub(crate) const GET_RULE: u16 = SUBSYSTEM | 7;
pub(crate) const GET_ELEMENT: u16 = SUBSYSTEM | 13;
pub(super) const GET_GENERATION: u16 = SUBSYSTEM | 16;
/// Length of `struct nfgenmsg`, the header before the attributes.
const HEADER: usize = 4;

/// The address family of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// IPv4 and IPv6.
    Inet,
    /// IPv4, the family of the tables of `iptables`.
    Ipv4,
    /// IPv6, the family of the tables of `ip6tables`.
    Ipv6,
    /// Frames that pass a bridge.
    Bridge,
}

/// A table. Its contents belong to this program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Table {
    /// Address family.
    pub family: Family,
    /// Name.
    pub name: &'static str,
}

impl Family {
    fn protocol(self) -> NetfilterProtoFamily {
        match self {
            Self::Inet => NetfilterProtoFamily::Inet,
            Self::Ipv4 => NetfilterProtoFamily::IPv4,
            Self::Ipv6 => NetfilterProtoFamily::IPv6,
            Self::Bridge => NetfilterProtoFamily::Bridge,
        }
    }
}

/// A list of attributes as one [`Emitable`].
pub(super) struct Attributes<'a, T>(pub &'a [T]);

impl<T: Nla> Emitable for Attributes<'_, T> {
    fn buffer_len(&self) -> usize {
        self.0.buffer_len()
    }

    fn emit(&self, buffer: &mut [u8]) {
        self.0.emit(buffer);
    }
}

/// Encodes `struct nfgenmsg` and attributes.
pub(super) fn message(family: Family, attributes: &impl Emitable) -> Vec<u8> {
    let mut bytes = emit(&NetfilterHeader::new(family.protocol(), 0, 0));
    bytes.extend(emit(attributes));
    bytes
}

/// The attributes of a received message.
pub(crate) fn body(payload: &[u8]) -> &[u8] {
    payload.get(HEADER..).unwrap_or_default()
}

/// Encodes a comment as the `nft` program does: user data of type 0, terminated by a zero byte
/// (`NFTNL_UDATA_RULE_COMMENT`, `NFTNL_UDATA_SET_ELEM_COMMENT` in libnftnl).
pub(super) fn comment(text: &str) -> Vec<u8> {
    let mut bytes = vec![0, u8::try_from(text.len() + 1).unwrap_or(u8::MAX)];
    bytes.extend_from_slice(text.as_bytes());
    bytes.push(0);
    bytes
}

/// The comment in user data; `None` if there is none.
pub(super) fn read_comment(mut user_data: &[u8]) -> Option<String> {
    while let [kind, length, rest @ ..] = user_data {
        let (value, behind) = rest.split_at_checked(usize::from(*length))?;
        if *kind == 0 {
            return Some(
                String::from_utf8_lossy(value)
                    .trim_end_matches('\0')
                    .to_owned(),
            );
        }
        user_data = behind;
    }
    None
}
