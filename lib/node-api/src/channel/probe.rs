//! Probes: datagrams of a chosen size, which the receiver echoes back.

use std::net::IpAddr;

use super::{HEADER_LENGTH, Kind};

/// Builds the payload (magic number, id and zero padding) for an IP packet of `size` bytes to
/// `address`.
pub fn payload(kind: Kind, id: u64, address: IpAddr, size: u32) -> Vec<u8> {
    let length = size.saturating_sub(headers(address)) as usize;
    let mut bytes = kind.header(id);
    bytes.resize(length.max(HEADER_LENGTH), 0);
    bytes
}

/// The reply to a [`Kind::ProbeRequest`]: the same datagram with another magic number.
pub fn reply(request: &[u8]) -> Vec<u8> {
    let magic = Kind::ProbeReply.magic();
    [magic, request.get(magic.len()..).unwrap_or_default()].concat()
}

/// The combined length, in bytes, of the IP and UDP headers for a packet to `address`.
pub fn headers(address: IpAddr) -> u32 {
    const IPV4_HEADER: u32 = 20;
    const IPV6_HEADER: u32 = 40;
    const UDP_HEADER: u32 = 8;
    match address {
        IpAddr::V4(_) => IPV4_HEADER + UDP_HEADER,
        IpAddr::V6(_) => IPV6_HEADER + UDP_HEADER,
    }
}
