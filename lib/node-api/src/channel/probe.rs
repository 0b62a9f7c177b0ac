//! Probes: datagrams of a chosen size, which the receiver returns.

use std::net::IpAddr;

use super::{HEADER_LENGTH, Kind};

/// The payload of a packet of `size` bytes to `address`: the magic number, the id, and zeros.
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

/// Length of the IP and UDP headers of a packet to `address` in bytes.
pub fn headers(address: IpAddr) -> u32 {
    const IPV4_HEADER: u32 = 20;
    const IPV6_HEADER: u32 = 40;
    const UDP_HEADER: u32 = 8;
    match address {
        IpAddr::V4(_) => IPV4_HEADER + UDP_HEADER,
        IpAddr::V6(_) => IPV6_HEADER + UDP_HEADER,
    }
}
