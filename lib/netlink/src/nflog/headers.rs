//! The addresses and ports at the start of an IP packet.

use std::net::IpAddr;

use crate::attributes::ip;
use crate::nft::{IpFamily, KeyPart};

/// `IPPROTO_…`.
const TCP: u8 = 6;
const UDP: u8 = 17;
const SCTP: u8 = 132;

/// What the network and transport headers of a packet say about its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Headers {
    /// Source address.
    pub source: IpAddr,
    /// Destination address.
    pub destination: IpAddr,
    /// Protocol number (`IPPROTO_…`).
    pub protocol: u8,
    /// Destination port; `None` for other protocols than [these](Self::PROTOCOLS_WITH_PORTS), later fragments and truncated packets.
    pub port: Option<u16>,
    /// The same for the source.
    pub source_port: Option<u16>,
    /// The last eight bytes of the addresses and the eight bytes behind them, which identify the packet for a while: without options they
    /// contain the ports, and the sequence number of TCP or the checksum of UDP. `None` if the packet is shorter.
    pub excerpt: Option<[u8; 16]>,
    /// Whether it is a TCP segment that cannot open a connection.
    pub is_midstream: bool,
}

impl Headers {
    /// The protocols whose ports are read.
    pub const PROTOCOLS_WITH_PORTS: [u8; 3] = [TCP, UDP, SCTP];

    pub(super) fn parse(packet: &[u8]) -> Option<Self> {
        /// Byte 13 of the header (RFC 9293, section 3.1).
        const SYN: u8 = 0x02;
        const ACK: u8 = 0x10;
        let (addresses, (protocol, transport)) = match packet.first()? >> 4 {
            4 => (packet.get(12..20)?, behind_ipv4(packet)?),
            6 => (packet.get(8..40)?, behind_ipv6(packet)?),
            _ => return None,
        };
        let (source, destination) = addresses.split_at(addresses.len() / 2);
        let ports = transport
            .first_chunk()
            .filter(|_| Self::PROTOCOLS_WITH_PORTS.contains(&protocol));
        let flags = transport.get(13).filter(|_| protocol == TCP);
        let source = ip(source)?;
        let excerpt = packet.get(KeyPart::excerpt_offset(IpFamily::of(source)).into()..)?;
        Some(Self {
            source,
            destination: ip(destination)?,
            protocol,
            port: ports.map(|&[_, _, high, low]| u16::from_be_bytes([high, low])),
            source_port: ports.map(|&[high, low, _, _]| u16::from_be_bytes([high, low])),
            excerpt: excerpt.first_chunk().copied(),
            is_midstream: flags.is_some_and(|flags| flags & (SYN | ACK) != SYN),
        })
    }
}

/// The protocol, and what the packet has of its header (RFC 791, section 3.1).
fn behind_ipv4(packet: &[u8]) -> Option<(u8, &[u8])> {
    let &[first, .., high, low, _, protocol] = packet.first_chunk::<10>()?;
    let is_first_fragment = u16::from_be_bytes([high, low]) << 3 == 0;
    let transport = packet.get(usize::from(first & 0x0f) * 4..);
    Some((
        protocol,
        transport.filter(|_| is_first_fragment).unwrap_or_default(),
    ))
}

/// The same behind the extension headers (RFC 8200, section 4).
fn behind_ipv6(packet: &[u8]) -> Option<(u8, &[u8])> {
    const HOP_BY_HOP: u8 = 0;
    const ROUTING: u8 = 43;
    const FRAGMENT: u8 = 44;
    const DESTINATION: u8 = 60;
    let (mut protocol, mut rest) = (*packet.get(6)?, packet.get(40..)?);
    while let Some(&[next, length, high, low]) = rest.first_chunk() {
        let length = match protocol {
            HOP_BY_HOP | ROUTING | DESTINATION => (usize::from(length) + 1) * 8,
            FRAGMENT if u16::from_be_bytes([high, low]) >> 3 == 0 => 8,
            FRAGMENT => rest.len(),
            _ => break,
        };
        (protocol, rest) = (next, rest.get(length..).unwrap_or_default());
    }
    Some((protocol, rest))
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
