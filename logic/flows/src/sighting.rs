//! A connection as the kernel reports it.

use std::net::{IpAddr, SocketAddr};

use jiff::Timestamp;

/// Connections or refused packets with the same addresses, before pod names are attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sighting {
    /// When the kernel saw the packets.
    pub time: Timestamp,
    /// The source, before masquerading.
    pub client: IpAddr,
    /// The destination, after DNAT.
    pub server: IpAddr,
    /// The IP protocol number.
    pub protocol: u8,
    /// The port of `server`.
    pub port: Option<u16>,
    /// The destination before DNAT, if it was translated.
    pub original: Option<SocketAddr>,
    pub outcome: Outcome,
    /// The number of connections or refused packets.
    pub count: u64,
}

/// What the kernel did with a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Allowed,
    /// The server accepted a TCP connection that was sighted earlier.
    Accepted,
    /// A policy rejected or dropped the packet.
    Policy,
    /// The named guard dropped the packet.
    Guard(&'static str),
}
