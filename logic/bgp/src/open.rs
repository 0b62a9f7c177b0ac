//! The OPEN message and the capabilities in it (RFC 4271, section 4.2, and RFC 5492).

use std::net::Ipv4Addr;

use base::IpFamily;

use crate::notification::Notification;
use crate::wire::afi_of;
use crate::wire::family_with_ids;
use crate::wire::{Reader, SAFI_UNICAST};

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
/// In place of the type of the first optional parameter: all lengths have two bytes (RFC 9072, section 2).
const EXTENDED_PARAMETERS: u8 = 255;
/// An entry of the capability for extended next hops: unicast routes of IPv4, next hops of IPv6 (RFC 8950, section 4).
const IPV4_VIA_IPV6: [u8; 6] = [0, 1, 0, SAFI_UNICAST, 0, 2];
/// "Restart State" among the flags of graceful restart (RFC 4724, section 3).
const HAS_RESTARTED: u16 = 0x8000;
/// "Forwarding State" of an address family. It is always set, because a session starts only when the kernel forwards packets. Without it,
/// the peer would remove the routes that it has kept before it gets them again.
const PRESERVES_FORWARDING: u8 = 0x80;
/// The restart time has 12 bits.
pub(crate) const MAX_RESTART_TIME: u16 = 0x0fff;

/// What this speaker sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwnOpen {
    pub asn: u32,
    pub hold_time: u16,
    pub router_id: Ipv4Addr,
    /// For how many seconds the peer shall keep the routes when the connection is lost.
    pub restart_time: u16,
    /// Whether the connection was lost because this speaker has restarted.
    pub has_restarted: bool,
    /// Whether the lengths of the optional parameters have two bytes (RFC 9072).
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
    /// The families whose routes it accepts.
    pub families: Vec<IpFamily>,
    /// Whether it knows AS numbers of 32 bits.
    pub has_four_octet_asn: bool,
    /// Whether the lengths of the optional parameters have two bytes (RFC 9072).
    pub has_extended_parameters: bool,
    /// Whether it accepts IPv4 routes with IPv6 next hops.
    pub has_extended_next_hop: bool,
}

impl OwnOpen {
    pub(crate) fn content(&self) -> Vec<u8> {
        let mut capabilities = vec![ROUTE_REFRESH, 0, FOUR_OCTET_ASN, 4];
        capabilities.extend(self.asn.to_be_bytes());
        for family in IpFamily::ALL {
            capabilities.extend([MULTIPROTOCOL, 4]);
            capabilities.extend(afi_of(family).to_be_bytes());
            capabilities.extend([0, SAFI_UNICAST]);
        }
        if self.has_extended_next_hop {
            capabilities.extend([EXTENDED_NEXT_HOP, IPV4_VIA_IPV6.len() as u8]);
            capabilities.extend(IPV4_VIA_IPV6);
        }
        let flags = if self.has_restarted { HAS_RESTARTED } else { 0 };
        let restart_time = self.restart_time.min(MAX_RESTART_TIME);
        capabilities.extend([GRACEFUL_RESTART, 2 + 4 * IpFamily::ALL.len() as u8]);
        capabilities.extend((flags | restart_time).to_be_bytes());
        for family in IpFamily::ALL {
            capabilities.extend(afi_of(family).to_be_bytes());
            capabilities.extend([SAFI_UNICAST, PRESERVES_FORWARDING]);
        }

        let mut content = vec![VERSION];
        let asn = u16::try_from(self.asn).unwrap_or(AS_TRANS);
        content.extend(asn.to_be_bytes());
        content.extend(self.hold_time.to_be_bytes());
        content.extend(self.router_id.octets());
        let length = capabilities.len() as u8;
        if self.has_extended_parameters {
            content.extend([
                u8::MAX,
                EXTENDED_PARAMETERS,
                0,
                length + 3,
                CAPABILITIES,
                0,
                length,
            ]);
        } else {
            content.extend([length + 2, CAPABILITIES, length]);
        }
        content.extend(capabilities);
        content
    }
}

impl PeerOpen {
    /// Parses a message and checks it as far as this is possible without knowledge of the session.
    pub(crate) fn parse(content: &[u8]) -> Result<Self, Notification> {
        let mut reader = Reader(content);
        if reader.u8() != Some(VERSION) {
            return Err(Notification::unsupported_version());
        }
        let mut fixed = || Some((reader.u16()?, reader.u16()?, reader.u32()?));
        let (asn, hold_time, router_id) = fixed().ok_or(Notification::MALFORMED_OPEN)?;
        let mut open = Self {
            asn: asn.into(),
            hold_time,
            router_id: router_id.into(),
            families: Vec::new(),
            has_four_octet_asn: false,
            has_extended_parameters: false,
            has_extended_next_hop: false,
        };
        let take = if let [1..=u8::MAX, EXTENDED_PARAMETERS, rest @ ..] = reader.0 {
            reader = Reader(rest);
            open.has_extended_parameters = true;
            Reader::take_with_long_length
        } else {
            Reader::take_with_length
        };
        let parameters = take(&mut reader).filter(|_| reader.is_empty());
        let mut parameters = Reader(parameters.ok_or(Notification::MALFORMED_OPEN)?);
        let mut has_multiprotocol = false;
        while let Some(kind) = parameters.u8() {
            let value = take(&mut parameters);
            let mut capabilities = Reader(value.ok_or(Notification::MALFORMED_OPEN)?);
            if kind != CAPABILITIES {
                return Err(Notification::UNSUPPORTED_PARAMETER);
            }
            while let Some(code) = capabilities.u8() {
                let value = capabilities.take_with_length();
                let value = value.ok_or(Notification::MALFORMED_OPEN)?;
                has_multiprotocol |= code == MULTIPROTOCOL;
                open.add(code, Reader(value))
                    .ok_or(Notification::MALFORMED_OPEN)?;
            }
        }
        // A speaker without multiprotocol extensions (RFC 4760) has routes of IPv4.
        if !has_multiprotocol {
            open.families.push(IpFamily::Ipv4);
        }
        Ok(open)
    }

    /// Adds a capability. `None` if it is too short. Unknown ones are ignored (RFC 5492, section 3).
    fn add(&mut self, code: u8, mut value: Reader) -> Option<()> {
        match code {
            MULTIPROTOCOL => {
                let (afi, _, safi) = (value.u16()?, value.u8()?, value.u8()?);
                self.families.extend(family_with_ids(afi, safi));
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
