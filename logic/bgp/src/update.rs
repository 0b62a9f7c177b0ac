//! UPDATE messages (RFC 4271, section 4.3): announced, withdrawn and received routes.
//!
//! ```text
//! | length | withdrawn IPv4 prefixes | length | path attributes | announced IPv4 prefixes |
//! ```
//! Routes with an IPv6 next hop are in the attribute MP_REACH_NLRI instead, and withdrawn IPv6
//! prefixes in MP_UNREACH_NLRI (RFC 4760).

use std::net::{IpAddr, Ipv6Addr};

use base::IpFamily;
pub use feature_types::bgp::MAX_COMMUNITIES;
use ipnetwork::IpNetwork;

use crate::Community;
use crate::message::{self, Kind};
use crate::notification::Notification;
use crate::open::AS_TRANS;
use crate::wire::{RESERVED, Reader, SAFI_UNICAST, afi_of, family_with_ids, put_prefix};

/// The maximum number of routes per message, chosen so that a message with [`MAX_COMMUNITIES`]
/// still fits in 4096 bytes.
const MAX_ROUTES: usize = 100;

// Attribute flags.
const OPTIONAL: u8 = 0x80;
const TRANSITIVE: u8 = 0x40;
const EXTENDED_LENGTH: u8 = 0x10;

// Attribute types.
const ORIGIN: u8 = 1;
const AS_PATH: u8 = 2;
const NEXT_HOP: u8 = 3;
const MULTI_EXIT_DISC: u8 = 4;
const LOCAL_PREF: u8 = 5;
const COMMUNITIES: u8 = 8;
const MP_REACH_NLRI: u8 = 14;
const MP_UNREACH_NLRI: u8 = 15;
const AS4_PATH: u8 = 17;
const LARGE_COMMUNITIES: u8 = 32;

const ORIGIN_IGP: u8 = 0;
const AS_SEQUENCE: u8 = 2;

/// The attributes that all routes to a peer have in common.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attributes<'a> {
    /// The AS to prepend to the path; `None` if the peer is in the same AS.
    pub external_asn: Option<u32>,
    pub has_four_octet_asn: bool,
    pub local_preference: u32,
    pub med: Option<u32>,
    pub communities: &'a [Community],
}

/// Appends messages that announce these routes, which all share `family` and `next_hop`.
pub(crate) fn put_announcements(
    out: &mut Vec<u8>,
    family: IpFamily,
    prefixes: &[IpNetwork],
    next_hop: IpAddr,
    attributes: Attributes,
) {
    for chunk in prefixes.chunks(MAX_ROUTES) {
        let routes = encode_prefixes(chunk);
        let mut content = Vec::new();
        // The message withdraws nothing.
        put_with_length(&mut content, &[]);
        // Routes with an IPv4 next hop follow the attributes. All others go inside the
        // MP_REACH_NLRI attribute.
        if next_hop.is_ipv4() {
            put_with_length(&mut content, &attributes.encode(family, next_hop, &[]));
            content.extend(routes);
        } else {
            put_with_length(&mut content, &attributes.encode(family, next_hop, &routes));
        }
        message::put(out, Kind::Update, &content);
    }
}

/// Appends messages that withdraw these routes, which must all be in `family`. Appends nothing if
/// there are no routes.
pub(crate) fn put_withdrawals(out: &mut Vec<u8>, family: IpFamily, prefixes: &[IpNetwork]) {
    for chunk in prefixes.chunks(MAX_ROUTES) {
        put_withdrawal(out, family, chunk);
    }
}

/// Appends the End-of-RIB marker of a family: a message that withdraws no routes (RFC 4724, section
/// 2).
pub(crate) fn put_end_of_rib(out: &mut Vec<u8>, family: IpFamily) {
    put_withdrawal(out, family, &[]);
}

/// Appends one message that withdraws these routes.
fn put_withdrawal(out: &mut Vec<u8>, family: IpFamily, prefixes: &[IpNetwork]) {
    let mut withdrawn_ipv4 = Vec::new();
    let mut attributes = Vec::new();
    match family {
        IpFamily::Ipv4 => withdrawn_ipv4 = encode_prefixes(prefixes),
        IpFamily::Ipv6 => {
            let mut value = afi_of(family).to_be_bytes().to_vec();
            value.push(SAFI_UNICAST);
            value.extend(encode_prefixes(prefixes));
            put_attribute(&mut attributes, OPTIONAL, MP_UNREACH_NLRI, &value);
        }
    }
    let mut content = Vec::new();
    put_with_length(&mut content, &withdrawn_ipv4);
    put_with_length(&mut content, &attributes);
    message::put(out, Kind::Update, &content);
}

fn encode_prefixes(prefixes: &[IpNetwork]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for prefix in prefixes {
        put_prefix(&mut bytes, prefix);
    }
    bytes
}

impl Attributes<'_> {
    /// Encodes the path attributes, ordered by type (RFC 4271, section 5). `routes` is only used
    /// with an IPv6 next hop.
    fn encode(&self, family: IpFamily, next_hop: IpAddr, routes: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        put_attribute(&mut out, TRANSITIVE, ORIGIN, &[ORIGIN_IGP]);
        put_attribute(&mut out, TRANSITIVE, AS_PATH, &self.as_path());
        if let IpAddr::V4(ip) = next_hop {
            put_attribute(&mut out, TRANSITIVE, NEXT_HOP, &ip.octets());
        }
        if let Some(med) = self.med {
            put_attribute(&mut out, OPTIONAL, MULTI_EXIT_DISC, &med.to_be_bytes());
        }
        if self.external_asn.is_none() {
            let preference = self.local_preference.to_be_bytes();
            put_attribute(&mut out, TRANSITIVE, LOCAL_PREF, &preference);
        }
        let mut standard = Vec::new();
        let mut large = Vec::new();
        for community in self.communities {
            match community {
                Community::Standard(parts) => {
                    standard.extend(parts.iter().flat_map(|part| part.to_be_bytes()));
                }
                Community::Large(parts) => {
                    large.extend(parts.iter().flat_map(|part| part.to_be_bytes()));
                }
            }
        }
        if !standard.is_empty() {
            put_attribute(&mut out, OPTIONAL | TRANSITIVE, COMMUNITIES, &standard);
        }
        if let IpAddr::V6(ip) = next_hop {
            let value = multiprotocol_routes(family, ip, routes);
            put_attribute(&mut out, OPTIONAL, MP_REACH_NLRI, &value);
        }
        // Carry the real path past a peer that only supports 16-bit AS numbers (RFC 6793, section
        // 4.2.2).
        if let Some(asn) = self.external_asn
            && asn > u32::from(u16::MAX)
            && !self.has_four_octet_asn
        {
            let path = path_of_one_as(&asn.to_be_bytes());
            put_attribute(&mut out, OPTIONAL | TRANSITIVE, AS4_PATH, &path);
        }
        if !large.is_empty() {
            put_attribute(&mut out, OPTIONAL | TRANSITIVE, LARGE_COMMUNITIES, &large);
        }
        out
    }

    /// The AS_PATH value: empty for a peer in the same AS, and otherwise this speaker's AS number
    /// in the width that the peer supports.
    fn as_path(&self) -> Vec<u8> {
        let Some(asn) = self.external_asn else {
            return Vec::new();
        };
        if self.has_four_octet_asn {
            path_of_one_as(&asn.to_be_bytes())
        } else {
            // A number that doesn't fit is sent in AS4_PATH.
            let short_asn = u16::try_from(asn).unwrap_or(AS_TRANS);
            path_of_one_as(&short_asn.to_be_bytes())
        }
    }
}

/// Builds an AS path consisting of a single sequence with one encoded AS number.
fn path_of_one_as(asn: &[u8]) -> Vec<u8> {
    let count = 1;
    let mut path = vec![AS_SEQUENCE, count];
    path.extend(asn);
    path
}

/// The value of MP_REACH_NLRI for these encoded routes (RFC 4760, section 3).
fn multiprotocol_routes(family: IpFamily, next_hop: Ipv6Addr, routes: &[u8]) -> Vec<u8> {
    let mut addresses = next_hop.octets().to_vec();
    // A link-local address belongs in the second field (RFC 2545, section 3). If there is no global
    // address, routers accept the link-local one in both fields.
    if next_hop.is_unicast_link_local() {
        addresses.extend(next_hop.octets());
    }
    let mut value = afi_of(family).to_be_bytes().to_vec();
    value.extend([SAFI_UNICAST, addresses.len() as u8]);
    value.extend(addresses);
    value.push(RESERVED);
    value.extend(routes);
    value
}

/// Appends an attribute: flags, type, length and value. Lengths above 255 take two bytes.
fn put_attribute(out: &mut Vec<u8>, flags: u8, kind: u8, value: &[u8]) {
    if value.len() <= usize::from(u8::MAX) {
        out.extend([flags, kind, value.len() as u8]);
        out.extend(value);
    } else {
        out.extend([flags | EXTENDED_LENGTH, kind]);
        put_with_length(out, value);
    }
}

/// Appends bytes with a two-byte length prefix.
fn put_with_length(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend((bytes.len() as u16).to_be_bytes());
    out.extend(bytes);
}

/// The number of routes that a message announces.
///
/// The values of attributes are not examined, because the routes are not used: an invalid attribute
/// therefore never ends the session (RFC 7606 calls this "treat-as-withdraw").
///
/// # Errors
/// Fails if the lengths or prefixes are malformed, so that the routes can't be identified (RFC
/// 7606, sections 3 and 5.3).
pub(crate) fn count_routes(content: &[u8]) -> Result<u64, Notification> {
    let mut reader = Reader(content);
    let withdrawn = reader
        .take_with_long_length()
        .ok_or(Notification::MALFORMED_ATTRIBUTES)?;
    let attributes = reader
        .take_with_long_length()
        .ok_or(Notification::MALFORMED_ATTRIBUTES)?;
    // Withdrawn prefixes are validated but not counted.
    if Reader(withdrawn).count_prefixes(IpFamily::Ipv4).is_none() {
        return Err(Notification::INVALID_NETWORK);
    }
    let mut count = reader
        .count_prefixes(IpFamily::Ipv4)
        .ok_or(Notification::INVALID_NETWORK)?;

    let mut attributes = Reader(attributes);
    // Even if an attribute overruns the list, the routes that follow the list can still be
    // identified (RFC 7606, section 4).
    while let Some((kind, value)) = take_attribute(&mut attributes) {
        if kind == MP_REACH_NLRI {
            count += count_multiprotocol_routes(Reader(value))
                .ok_or(Notification::OPTIONAL_ATTRIBUTE)?;
        }
    }
    Ok(count)
}

/// Takes the next attribute's type and value. Returns `None` at the end of the list, or if the
/// attribute overruns it.
fn take_attribute<'a>(attributes: &mut Reader<'a>) -> Option<(u8, &'a [u8])> {
    let flags = attributes.u8()?;
    let kind = attributes.u8()?;
    let value = if flags & EXTENDED_LENGTH == 0 {
        attributes.take_with_length()?
    } else {
        attributes.take_with_long_length()?
    };
    Some((kind, value))
}

/// The number of routes in the attribute MP_REACH_NLRI; 0 for families that the speaker has not
/// offered. `None` if the attribute is malformed.
fn count_multiprotocol_routes(mut value: Reader) -> Option<u64> {
    let afi = value.u16()?;
    let safi = value.u8()?;
    let _next_hop = value.take_with_length()?;
    let _reserved = value.u8()?;
    match family_with_ids(afi, safi) {
        Some(family) => value.count_prefixes(family),
        None => Some(0),
    }
}
