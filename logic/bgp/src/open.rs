//! The OPEN message and the capabilities in it (RFC 4271, section 4.2, and RFC 5492).
//!
//! ```text
//! | version | AS number (16 bits) | hold time | router id | length | optional parameters |
//! ```
//! An optional parameter has a type, a length and a value. The value of the only known type is a
//! list of capabilities, each with a code, a length and a value.

use std::net::Ipv4Addr;

use base::IpFamily;

use crate::notification::Notification;
use crate::wire::{RESERVED, Reader, SAFI_UNICAST, afi_of, family_with_ids};

const VERSION: u8 = 4;
/// Represents an AS number that does not fit into 16 bits (RFC 6793, section 9).
pub(crate) const AS_TRANS: u16 = 23456;
/// The type of the optional parameter that contains capabilities.
const CAPABILITIES: u8 = 2;
const MULTIPROTOCOL: u8 = 1;
const ROUTE_REFRESH: u8 = 2;
const EXTENDED_NEXT_HOP: u8 = 5;
const GRACEFUL_RESTART: u8 = 64;
const FOUR_OCTET_ASN: u8 = 65;
/// Sent in place of the first optional parameter's type to signal that all lengths are two bytes
/// (RFC 9072, section 2).
const EXTENDED_PARAMETERS: u8 = 255;
/// The extended next hop capability entry for IPv4 unicast routes with IPv6 next hops (RFC 8950,
/// section 4).
const IPV4_VIA_IPV6: [u8; 6] = [0, 1, 0, SAFI_UNICAST, 0, 2];
/// The "Restart State" flag in the graceful restart capability (RFC 4724, section 3).
const HAS_RESTARTED: u16 = 0x8000;
/// An address family's "Forwarding State" flag. We always set it, because a session only starts
/// once the kernel is forwarding packets. Without it, the peer would remove its retained routes
/// before receiving them again.
const PRESERVES_FORWARDING: u8 = 0x80;
/// The restart time has 12 bits.
pub(crate) const MAX_RESTART_TIME: u16 = 0x0fff;

/// What this speaker sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwnOpen {
    pub asn: u32,
    pub hold_time: u16,
    pub router_id: Ipv4Addr,
    /// How long the peer should keep the routes after the connection is lost, in seconds.
    pub restart_time: u16,
    /// Whether the connection was lost because this speaker has restarted.
    pub has_restarted: bool,
    /// Whether the optional parameters use two-byte lengths (RFC 9072).
    pub has_extended_parameters: bool,
    /// Whether IPv4 routes can have IPv6 next hops.
    pub has_extended_next_hop: bool,
}

/// What a peer has sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PeerOpen {
    pub asn: u32,
    pub hold_time: u16,
    pub router_id: Ipv4Addr,
    /// The families whose routes the peer accepts.
    pub families: Vec<IpFamily>,
    /// Whether the peer supports 32-bit AS numbers.
    pub has_four_octet_asn: bool,
    /// Whether the optional parameters use two-byte lengths (RFC 9072).
    pub has_extended_parameters: bool,
    /// Whether the peer accepts IPv4 routes with IPv6 next hops.
    pub has_extended_next_hop: bool,
}

impl OwnOpen {
    /// The bytes after the header. All capabilities are in one optional parameter.
    pub(crate) fn content(&self) -> Vec<u8> {
        let mut content = vec![VERSION];
        // An AS number that doesn't fit in 16 bits is only sent in the capability.
        let asn = u16::try_from(self.asn).unwrap_or(AS_TRANS);
        content.extend(asn.to_be_bytes());
        content.extend(self.hold_time.to_be_bytes());
        content.extend(self.router_id.octets());

        let capabilities = self.capabilities();
        let length = capabilities.len() as u8;
        // The total length includes this parameter's type and length fields.
        if self.has_extended_parameters {
            // Two marker bytes signal the format, and both lengths are two bytes (RFC 9072, section
            // 2).
            content.extend([u8::MAX, EXTENDED_PARAMETERS]);
            content.extend((u16::from(length) + 3).to_be_bytes());
            content.push(CAPABILITIES);
            content.extend(u16::from(length).to_be_bytes());
        } else {
            content.extend([length + 2, CAPABILITIES, length]);
        }
        content.extend(capabilities);
        content
    }

    /// Encodes this speaker's capabilities, which take far less than 255 bytes.
    fn capabilities(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_capability(&mut out, ROUTE_REFRESH, &[]);
        put_capability(&mut out, FOUR_OCTET_ASN, &self.asn.to_be_bytes());
        for family in IpFamily::ALL {
            let mut value = afi_of(family).to_be_bytes().to_vec();
            value.extend([RESERVED, SAFI_UNICAST]);
            put_capability(&mut out, MULTIPROTOCOL, &value);
        }
        if self.has_extended_next_hop {
            put_capability(&mut out, EXTENDED_NEXT_HOP, &IPV4_VIA_IPV6);
        }
        put_capability(&mut out, GRACEFUL_RESTART, &self.graceful_restart());
        out
    }

    /// The graceful restart capability's value: flags and restart time, followed by one entry per
    /// family (RFC 4724, section 3).
    fn graceful_restart(&self) -> Vec<u8> {
        let flags = if self.has_restarted { HAS_RESTARTED } else { 0 };
        let restart_time = self.restart_time.min(MAX_RESTART_TIME);
        let mut value = (flags | restart_time).to_be_bytes().to_vec();
        for family in IpFamily::ALL {
            value.extend(afi_of(family).to_be_bytes());
            value.extend([SAFI_UNICAST, PRESERVES_FORWARDING]);
        }
        value
    }
}

/// Appends a capability: code, length and value.
fn put_capability(out: &mut Vec<u8>, code: u8, value: &[u8]) {
    out.extend([code, value.len() as u8]);
    out.extend(value);
}

impl PeerOpen {
    /// Parses a message, and performs the checks that don't depend on the session.
    pub(crate) fn parse(content: &[u8]) -> Result<Self, Notification> {
        let mut reader = Reader(content);
        let version = reader.u8();
        if version != Some(VERSION) {
            return Err(Notification::unsupported_version());
        }
        let asn = reader.u16().ok_or(Notification::MALFORMED_OPEN)?;
        let hold_time = reader.u16().ok_or(Notification::MALFORMED_OPEN)?;
        let router_id = reader.u32().ok_or(Notification::MALFORMED_OPEN)?;
        let mut open = Self {
            asn: asn.into(),
            hold_time,
            router_id: router_id.into(),
            families: Vec::new(),
            has_four_octet_asn: false,
            has_extended_parameters: false,
            has_extended_next_hop: false,
        };
        // The extended format starts with a nonzero length, followed by the marker in place of a
        // type.
        if let [1..=u8::MAX, EXTENDED_PARAMETERS, rest @ ..] = reader.0 {
            reader = Reader(rest);
            open.has_extended_parameters = true;
        }
        let parameters = open.take_parameter_bytes(&mut reader)?;
        if !reader.is_empty() {
            return Err(Notification::MALFORMED_OPEN);
        }
        open.add_parameters(parameters)?;
        Ok(open)
    }

    /// Takes a length-prefixed field, using this message's length format. The field is either the
    /// whole parameter list or one parameter's value.
    fn take_parameter_bytes<'a>(
        &self,
        reader: &mut Reader<'a>,
    ) -> Result<Reader<'a>, Notification> {
        let bytes = if self.has_extended_parameters {
            reader.take_with_long_length()
        } else {
            reader.take_with_length()
        };
        bytes.map(Reader).ok_or(Notification::MALFORMED_OPEN)
    }

    /// Adds the capabilities in all optional parameters.
    fn add_parameters(&mut self, mut parameters: Reader) -> Result<(), Notification> {
        let mut has_multiprotocol = false;
        while let Some(kind) = parameters.u8() {
            let mut capabilities = self.take_parameter_bytes(&mut parameters)?;
            if kind != CAPABILITIES {
                return Err(Notification::UNSUPPORTED_PARAMETER);
            }
            while let Some(code) = capabilities.u8() {
                let value = capabilities
                    .take_with_length()
                    .ok_or(Notification::MALFORMED_OPEN)?;
                has_multiprotocol |= code == MULTIPROTOCOL;
                self.add_capability(code, Reader(value))
                    .ok_or(Notification::MALFORMED_OPEN)?;
            }
        }
        // A speaker without multiprotocol extensions (RFC 4760) supports only IPv4 routes.
        if !has_multiprotocol {
            self.families.push(IpFamily::Ipv4);
        }
        Ok(())
    }

    /// Adds a capability. `None` if it is too short. Unknown ones are ignored (RFC 5492, section
    /// 3).
    fn add_capability(&mut self, code: u8, mut value: Reader) -> Option<()> {
        match code {
            MULTIPROTOCOL => {
                let afi = value.u16()?;
                let _reserved = value.u8()?;
                let safi = value.u8()?;
                if let Some(family) = family_with_ids(afi, safi) {
                    self.families.push(family);
                }
            }
            EXTENDED_NEXT_HOP => {
                let mut entries = value.0.chunks(IPV4_VIA_IPV6.len());
                self.has_extended_next_hop |= entries.any(|entry| entry == IPV4_VIA_IPV6);
            }
            FOUR_OCTET_ASN => {
                self.asn = value.u32()?;
                self.has_four_octet_asn = true;
            }
            _ => {}
        }
        Some(())
    }
}
