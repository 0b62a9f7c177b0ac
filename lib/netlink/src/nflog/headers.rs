//! The addresses and ports at the start of an IP packet.
//!
//! The packet is a truncated copy, so its headers are parsed one by one and its total length is
//! ignored. We can't use `etherparse::LaxSlicedPacket`: it finds no ports in a first fragment or in
//! SCTP, and it skips the authentication header, which we treat as the packet's protocol.

use std::net::IpAddr;

use etherparse::{
    IpFragOffset, IpNumber, Ipv4HeaderSlice, Ipv6FragmentHeaderSlice, Ipv6Header, Ipv6HeaderSlice,
    ip_number,
};

use crate::attributes::skip;
use crate::nft::{IpFamily, KeyPart};

const TCP: u8 = ip_number::TCP.0;
const UDP: u8 = ip_number::UDP.0;
const SCTP: u8 = ip_number::SCTP.0;

// Offsets in the TCP header, and two of its flags (RFC 9293, section 3.1).
const SEQUENCE_OFFSET: usize = 4;
const ACKNOWLEDGMENT_OFFSET: usize = 8;
const TCP_FLAGS_OFFSET: usize = 13;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

/// What the network and transport headers of a packet say about its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Headers {
    pub source: IpAddr,
    pub destination: IpAddr,
    /// Protocol number (`IPPROTO_…`).
    pub protocol: u8,
    /// Destination port; `None` for later fragments, truncated packets, and protocols that aren't
    /// in [`Self::PROTOCOLS_WITH_PORTS`].
    pub port: Option<u16>,
    /// Source port; `None` whenever the destination port is.
    pub source_port: Option<u16>,
    /// The last eight bytes of the addresses plus the next eight bytes, which identify the packet
    /// for a short time. Without IP options, they include the ports and either the TCP sequence
    /// number or the UDP checksum. `None` if the packet is shorter.
    pub excerpt: Option<[u8; 16]>,
    /// Whether the packet is a TCP segment that cannot open a connection.
    pub is_midstream: bool,
    /// The client's initial sequence number, if the packet is a SYN or a SYN-ACK.
    pub client_sequence: Option<u32>,
}

impl Headers {
    pub const PROTOCOLS_WITH_PORTS: [u8; 3] = [TCP, UDP, SCTP];

    /// Parses the start of a packet; `None` if it has no complete IPv4 or IPv6 header.
    pub(super) fn parse(packet: &[u8]) -> Option<Self> {
        let IpPacket {
            source,
            destination,
            protocol,
            transport,
        } = IpPacket::parse_ipv4(packet).or_else(|| IpPacket::parse_ipv6(packet))?;
        let has_ports = Self::PROTOCOLS_WITH_PORTS.contains(&protocol);
        // The header of each such protocol begins with the source port and the destination port.
        let ports = transport.first_chunk().filter(|_| has_ports);
        let tcp_flags = transport.get(TCP_FLAGS_OFFSET).filter(|_| protocol == TCP);
        let excerpt_offset = usize::from(KeyPart::excerpt_offset(IpFamily::of(source)));
        Some(Self {
            source,
            destination,
            protocol,
            port: ports.map(|&[_, _, high, low]| u16::from_be_bytes([high, low])),
            source_port: ports.map(|&[high, low, _, _]| u16::from_be_bytes([high, low])),
            excerpt: packet.get(excerpt_offset..)?.first_chunk().copied(),
            is_midstream: tcp_flags.is_some_and(|flags| flags & (SYN | ACK) != SYN),
            client_sequence: tcp_flags.and_then(|flags| client_sequence(transport, *flags)),
        })
    }
}

fn client_sequence(segment: &[u8], flags: u8) -> Option<u32> {
    let number_at = |offset| Some(u32::from_be_bytes(*skip(segment, offset).first_chunk()?));
    if flags & SYN == 0 {
        None
    } else if flags & ACK == 0 {
        number_at(SEQUENCE_OFFSET)
    } else {
        Some(number_at(ACKNOWLEDGMENT_OFFSET)?.wrapping_sub(1))
    }
}

/// What the IP header and its extensions say about a packet.
struct IpPacket<'a> {
    source: IpAddr,
    destination: IpAddr,
    protocol: u8,
    /// The bytes from the transport header on; empty for a later fragment, and if they were not
    /// copied.
    transport: &'a [u8],
}

impl<'a> IpPacket<'a> {
    fn parse_ipv4(packet: &'a [u8]) -> Option<Self> {
        let header = Ipv4HeaderSlice::from_slice(packet).ok()?;
        let transport = if header.fragments_offset() == IpFragOffset::ZERO {
            skip(packet, header.slice().len())
        } else {
            &[]
        };
        Some(Self {
            source: header.source_addr().into(),
            destination: header.destination_addr().into(),
            protocol: header.protocol().0,
            transport,
        })
    }

    fn parse_ipv6(packet: &'a [u8]) -> Option<Self> {
        use ip_number::{IPV6_DEST_OPTIONS, IPV6_FRAG, IPV6_HOP_BY_HOP, IPV6_ROUTE};
        let header = Ipv6HeaderSlice::from_slice(packet).ok()?;
        let mut protocol = header.next_header();
        let mut rest = skip(packet, Ipv6Header::LEN);
        // An extension header starts with the next protocol number, so we can read it even from a
        // truncated header.
        while [IPV6_HOP_BY_HOP, IPV6_ROUTE, IPV6_FRAG, IPV6_DEST_OPTIONS].contains(&protocol)
            && let Some(&next_protocol) = rest.first()
        {
            rest = behind_extension(protocol, rest).unwrap_or_default();
            protocol = IpNumber(next_protocol);
        }
        Some(Self {
            source: header.source_addr().into(),
            destination: header.destination_addr().into(),
            protocol: protocol.0,
            transport: rest,
        })
    }
}

/// Skips an IPv6 extension header. Returns `None` if it is truncated or belongs to a later
/// fragment.
fn behind_extension(kind: IpNumber, bytes: &[u8]) -> Option<&[u8]> {
    if kind == ip_number::IPV6_FRAG {
        let fragment = Ipv6FragmentHeaderSlice::from_slice(bytes).ok()?;
        if fragment.fragment_offset() != IpFragOffset::ZERO {
            return None;
        }
    }
    let (_, behind) = Ipv6Header::skip_header_extension_in_slice(bytes, kind).ok()?;
    Some(behind)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From port 1 to port 2, with the flag ACK.
    const SEGMENT: [u8; 14] = [0, 1, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0x50, 0x10];

    fn read(parts: &[&[u8]]) -> Option<(u8, bool, bool)> {
        let headers = Headers::parse(&parts.concat())?;
        assert!(headers.port.is_none_or(|port| port == 2));
        Some((
            headers.protocol,
            headers.port.is_some(),
            headers.is_midstream,
        ))
    }

    #[test]
    fn ports_are_found_behind_options_and_not_in_later_fragments() {
        let with_option = |offset, protocol| {
            read(&[
                &[0x46, 0, 0, 0, 0, 0, 0x20, offset, 64, protocol],
                &[9; 14],
                &SEGMENT,
            ])
        };
        assert_eq!(with_option(0, TCP), Some((TCP, true, true)));
        assert_eq!(with_option(0, UDP), Some((UDP, true, false)));
        assert_eq!(with_option(1, UDP), Some((UDP, false, false)));
        assert_eq!(with_option(0, SCTP), Some((SCTP, true, false)));
        assert_eq!(with_option(0, 1), Some((1, false, false)));
        assert_eq!(read(&[&[0x45; 19]]), None);
    }

    #[test]
    fn ports_are_found_behind_extension_headers() {
        let behind = |kind, extension: [u8; 8]| {
            read(&[
                &[0x60, 0, 0, 0, 0, 0, kind, 64],
                &[9; 32],
                &extension,
                &SEGMENT,
            ])
        };
        assert_eq!(
            behind(60, [TCP, 0, 0, 0, 0, 0, 0, 0]),
            Some((TCP, true, true))
        );
        let authentication = ip_number::AUTH.0;
        assert_eq!(
            behind(authentication, [TCP, 0, 0, 0, 0, 0, 0, 0]),
            Some((authentication, false, false))
        );
        assert_eq!(
            behind(60, [TCP, 200, 0, 0, 0, 0, 0, 0]),
            Some((TCP, false, false))
        );
        assert_eq!(
            behind(44, [UDP, 0, 0, 1, 0, 0, 0, 0]),
            Some((UDP, true, false))
        );
        assert_eq!(
            behind(44, [UDP, 0, 0, 8, 0, 0, 0, 0]),
            Some((UDP, false, false))
        );
    }
}
