//! UPDATE messages (RFC 4271, section 4.3): announced, withdrawn and received routes.

use std::net::IpAddr;

use base::IpFamily;
pub use feature_types::bgp::MAX_COMMUNITIES;
use ipnetwork::IpNetwork;

use crate::Community;
use crate::message::{self, Kind};
use crate::notification::Notification;
use crate::open::AS_TRANS;
use crate::wire::afi_of;
use crate::wire::family_with_ids;
use crate::wire::{Reader, SAFI_UNICAST, put_prefix};

/// The maximum number of routes in a message, which then fits into 4096 bytes with [`MAX_COMMUNITIES`].
const MAX_ROUTES: usize = 100;

const OPTIONAL: u8 = 0x80;
const TRANSITIVE: u8 = 0x40;
const EXTENDED_LENGTH: u8 = 0x10;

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

/// Appends messages that announce these routes. All have this address family and this next hop.
pub(crate) fn put_announcements(
    out: &mut Vec<u8>,
    family: IpFamily,
    prefixes: &[IpNetwork],
    next_hop: IpAddr,
    attributes: Attributes,
) {
    for prefixes in prefixes.chunks(MAX_ROUTES) {
        let mut routes = Vec::new();
        for prefix in prefixes {
            put_prefix(&mut routes, prefix);
        }
        let mut content = vec![0, 0];
        match next_hop {
            IpAddr::V4(_) => {
                put_with_length(&mut content, &attributes.encode(family, next_hop, &[]));
                content.extend(routes);
            }
            IpAddr::V6(_) => {
                put_with_length(&mut content, &attributes.encode(family, next_hop, &routes))
            }
        }
        message::put(out, Kind::Update, &content);
    }
}

/// Appends messages that withdraw these routes, which have the same address family. Without routes, the message is the End-of-RIB marker
/// (RFC 4724, section 2).
pub(crate) fn put_withdrawals(out: &mut Vec<u8>, family: IpFamily, prefixes: &[IpNetwork]) {
    let mut chunks: Vec<&[IpNetwork]> = prefixes.chunks(MAX_ROUTES).collect();
    if chunks.is_empty() {
        chunks.push(&[]);
    }
    for prefixes in chunks {
        let mut routes = Vec::new();
        for prefix in prefixes {
            put_prefix(&mut routes, prefix);
        }
        let mut content = Vec::new();
        match family {
            IpFamily::Ipv4 => {
                put_with_length(&mut content, &routes);
                put_with_length(&mut content, &[]);
            }
            IpFamily::Ipv6 => {
                let mut value = afi_of(family).to_be_bytes().to_vec();
                value.push(SAFI_UNICAST);
                value.extend(routes);
                let mut attributes = Vec::new();
                put_attribute(&mut attributes, OPTIONAL, MP_UNREACH_NLRI, &value);
                put_with_length(&mut content, &[]);
                put_with_length(&mut content, &attributes);
            }
        }
        message::put(out, Kind::Update, &content);
    }
}

impl Attributes<'_> {
    /// The path attributes, in the order of their types (RFC 4271, section 5). `routes` are those with an IPv6 next hop.
    fn encode(&self, family: IpFamily, next_hop: IpAddr, routes: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        put_attribute(&mut out, TRANSITIVE, ORIGIN, &[ORIGIN_IGP]);
        let path = self.external_asn.map_or_else(Vec::new, |asn| {
            let mut path = vec![AS_SEQUENCE, 1];
            match self.has_four_octet_asn {
                true => path.extend(asn.to_be_bytes()),
                false => path.extend(u16::try_from(asn).unwrap_or(AS_TRANS).to_be_bytes()),
            }
            path
        });
        put_attribute(&mut out, TRANSITIVE, AS_PATH, &path);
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
        let (mut standard, mut large) = (Vec::new(), Vec::new());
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
        let flags = OPTIONAL | TRANSITIVE;
        if !standard.is_empty() {
            put_attribute(&mut out, flags, COMMUNITIES, &standard);
        }
        if let IpAddr::V6(ip) = next_hop {
            // A link-local address belongs in the second field (RFC 2545, section 3). Without a global one, routers accept it in both.
            let addresses = ip
                .octets()
                .repeat(1 + usize::from(ip.is_unicast_link_local()));
            let mut value = afi_of(family).to_be_bytes().to_vec();
            value.extend([SAFI_UNICAST, addresses.len() as u8]);
            value.extend(addresses);
            value.push(0);
            value.extend(routes);
            put_attribute(&mut out, OPTIONAL, MP_REACH_NLRI, &value);
        }
        // RFC 6793, section 4.2.2: the path for speakers behind one that only knows 16 bits.
        let large_asn = self.external_asn.filter(|asn| *asn > u16::MAX.into());
        if let Some(asn) = large_asn.filter(|_| !self.has_four_octet_asn) {
            let mut path = vec![AS_SEQUENCE, 1];
            path.extend(asn.to_be_bytes());
            put_attribute(&mut out, flags, AS4_PATH, &path);
        }
        if !large.is_empty() {
            put_attribute(&mut out, flags, LARGE_COMMUNITIES, &large);
        }
        out
    }
}

fn put_attribute(out: &mut Vec<u8>, flags: u8, kind: u8, value: &[u8]) {
    match u8::try_from(value.len()) {
        Ok(length) => out.extend([flags, kind, length]),
        Err(_) => {
            out.extend([flags | EXTENDED_LENGTH, kind]);
            out.extend((value.len() as u16).to_be_bytes());
        }
    }
    out.extend(value);
}

fn put_with_length(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend((bytes.len() as u16).to_be_bytes());
    out.extend(bytes);
}

/// The number of routes that a message announces.
///
/// The values of attributes are not examined, because the routes are not used: an invalid attribute therefore never ends the session (RFC
/// 7606 calls this "treat-as-withdraw").
///
/// # Errors
/// If the lengths or the prefixes are malformed, so that the routes cannot be identified (RFC 7606, sections 3 and 5.3).
pub(crate) fn count_routes(content: &[u8]) -> Result<u64, Notification> {
    let mut reader = Reader(content);
    let parts = reader
        .take_with_long_length()
        .zip(reader.take_with_long_length());
    let (withdrawn, attributes) = parts.ok_or(Notification::MALFORMED_ATTRIBUTES)?;
    let withdrawn = Reader(withdrawn).count_prefixes(IpFamily::Ipv4);
    withdrawn.ok_or(Notification::INVALID_NETWORK)?;
    let count = reader.count_prefixes(IpFamily::Ipv4);
    let count = count.ok_or(Notification::INVALID_NETWORK)?;

    let mut attributes = Reader(attributes);
    let mut count_ipv6 = 0;
    // If an attribute exceeds the list, the routes behind the list are still known (RFC 7606, section 4).
    while let Some((kind, value)) = next_attribute(&mut attributes) {
        if kind == MP_REACH_NLRI {
            let count = count_multiprotocol_routes(Reader(value));
            count_ipv6 += count.ok_or(Notification::OPTIONAL_ATTRIBUTE)?;
        }
    }
    Ok(count + count_ipv6)
}

fn next_attribute<'a>(attributes: &mut Reader<'a>) -> Option<(u8, &'a [u8])> {
    let (flags, kind) = (attributes.u8()?, attributes.u8()?);
    let length = match flags & EXTENDED_LENGTH {
        0 => attributes.u8()?.into(),
        _ => attributes.u16()?,
    };
    Some((kind, attributes.take(length.into())?))
}

/// The number of routes in the attribute MP_REACH_NLRI; 0 for families that the speaker has not offered.
fn count_multiprotocol_routes(mut value: Reader) -> Option<u64> {
    let (afi, safi) = (value.u16()?, value.u8()?);
    value.take_with_length()?;
    value.u8()?;
    match family_with_ids(afi, safi) {
        Some(family) => value.count_prefixes(family),
        None => Some(0),
    }
}
