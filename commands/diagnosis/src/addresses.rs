//! Helpers for the addresses and sockets of test packets.

use std::io;
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use base::IpFamily;
use ipnetwork::IpNetwork;

use node_api::config::{Config, PublicAddress};
use node_api::status::Status;

/// A node's address in the overlay, which is the network address of its pod CIDR.
pub fn overlay_address(pod_cidrs: &[IpNetwork], family: IpFamily) -> Option<IpAddr> {
    let mut addresses = pod_cidrs.iter().map(IpNetwork::network);
    addresses.find(|address| IpFamily::of(*address) == family)
}

/// Connects a UDP socket in the calling thread's network namespace. `timeout` applies to reads.
pub fn connect_udp(address: IpAddr, port: u16, timeout: Duration) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((IpFamily::of(address).unspecified(), 0))?;
    socket.connect((address, port))?;
    socket.set_read_timeout(Some(timeout))?;
    Ok(socket)
}

/// Whether this node is behind NAT, so that other nodes cannot connect to it.
pub fn is_hidden(config: &Config, status: &Status) -> bool {
    config.public_address == Some(PublicAddress::Hidden)
        || status.trust.iter().any(|it| it.is_hidden)
}
