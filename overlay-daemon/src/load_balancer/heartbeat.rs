//! The datagrams with which nodes advertise their claims to their segment.
//!
//! Heartbeats go to the all-hosts multicast group, which switches always flood and routers never
//! forward. The socket is bound to that group and to the interface, so it receives nothing from
//! pods or other segments. Unprivileged processes cannot send from the port.

use std::io;
use std::net::{IpAddr, SocketAddr, SocketAddrV6, UdpSocket};
use std::num::NonZeroU32;

use base::IpFamily;
use nix::sys::socket::{setsockopt, sockopt};
use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};
use tracing::debug;

use super::election::AddressClaim;
use super::suitability::Handicap;

pub(super) const PORT: u16 = node_api::ports::HEARTBEAT.fixed_number();
/// Identifies the protocol and its version.
const MAGIC: [u8; 4] = *b"hdL1";
/// Chosen so that a datagram fits the minimum IPv6 MTU even with the longest node name.
const CLAIMS_PER_DATAGRAM: usize = 40;
const MAX_LENGTH: usize = 1232;
/// The most datagrams that one tick reads: four times what 1,000 holders send in a tick.
const MAX_DATAGRAMS: usize = 2000;
const BUFFER_BYTES: usize = 2 << 20;

/// A datagram, encoded with postcard. The field order is part of the wire format.
#[derive(Debug, Serialize, Deserialize)]
struct Heartbeat<'a> {
    magic: [u8; 4],
    node: &'a str,
    claims: Vec<AddressClaim>,
    /// [`decode`] reads this field separately, so that an unknown value does not invalidate the
    /// whole heartbeat.
    #[serde(skip_deserializing)]
    handicap: Handicap,
}

/// The socket for one address family of one interface.
#[derive(Debug)]
pub(super) struct HeartbeatSocket {
    socket: UdpSocket,
    group: SocketAddr,
    node: String,
}

impl HeartbeatSocket {
    /// Opens the socket on the link with index `link`. `own` is one of that link's addresses, and
    /// determines the family.
    pub fn open(node: &str, link: u32, own: IpAddr) -> io::Result<Self> {
        let group: SocketAddr = match node_api::ports::heartbeat_group(IpFamily::of(own)) {
            IpAddr::V4(group) => (group, PORT).into(),
            IpAddr::V6(group) => SocketAddrV6::new(group, PORT, 0, link).into(),
        };
        let socket = Socket::new(Domain::for_address(group), Type::DGRAM.nonblocking(), None)?;
        if let IpAddr::V4(own) = own {
            socket.bind_device_by_index_v4(NonZeroU32::new(link))?;
            // Otherwise the kernel could pick a held address as the source, and a second holder
            // would drop the packet as coming from itself.
            socket.set_multicast_if_v4(&own)?;
            socket.set_multicast_loop_v4(false)?;
        } else {
            socket.set_multicast_loop_v6(false)?;
        }
        // Enlarging the buffer fails in a user namespace. The default size suffices for hundreds of
        // holders.
        let _ = setsockopt(&socket, sockopt::RcvBufForce, &BUFFER_BYTES);
        socket.bind(&group.into())?;
        Ok(Self {
            socket: socket.into(),
            group,
            node: node.to_owned(),
        })
    }

    /// Sends the claims in as many datagrams as they need. A failure counts as a lost datagram.
    pub fn send(&self, handicap: Handicap, claims: &[AddressClaim]) {
        for claims in claims.chunks(CLAIMS_PER_DATAGRAM) {
            let sent = encode(&self.node, handicap, claims)
                .and_then(|bytes| self.socket.send_to(&bytes, self.group));
            if let Err(error) = sent {
                debug!(%error, "cannot send a heartbeat");
            }
        }
    }

    /// Calls `each` with the claims that other nodes have sent, without blocking.
    pub fn receive(&self, mut each: impl FnMut(&str, Handicap, AddressClaim)) {
        let mut buffer = [0; MAX_LENGTH];
        for _ in 0..MAX_DATAGRAMS {
            let (length, sender) = match self.socket.recv_from(&mut buffer) {
                Ok(received) => received,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) => {
                    debug!(%error, "cannot receive a heartbeat");
                    return;
                }
            };
            let Some(heartbeat) = decode(&buffer[..length]) else {
                continue;
            };
            // Only a privileged process can send from the port.
            if sender.port() != PORT || heartbeat.node == self.node {
                continue;
            }
            for claim in heartbeat.claims {
                each(heartbeat.node, heartbeat.handicap, claim);
            }
        }
    }
}

fn encode(node: &str, handicap: Handicap, claims: &[AddressClaim]) -> io::Result<Vec<u8>> {
    postcard::to_allocvec(&Heartbeat {
        magic: MAGIC,
        node,
        claims: claims.to_vec(),
        handicap,
    })
    .map_err(io::Error::other)
}

/// Returns `None` if the datagram is not a heartbeat, or its node name is not safe to print. Any
/// host on the segment can send such datagrams, so they are not logged.
fn decode(bytes: &[u8]) -> Option<Heartbeat<'_>> {
    let (mut heartbeat, rest): (Heartbeat, _) = postcard::take_from_bytes(bytes).ok()?;
    // Treat a missing or unknown handicap as `Handicap::None`.
    heartbeat.handicap = postcard::from_bytes(rest).unwrap_or_default();
    let is_name =
        !heartbeat.node.is_empty() && heartbeat.node.bytes().all(|byte| byte.is_ascii_graphic());
    (heartbeat.magic == MAGIC && is_name).then_some(heartbeat)
}

#[cfg(test)]
mod tests {
    use super::super::election::Phase;
    use super::*;

    #[test]
    fn longest_heartbeat_fits_and_damaged_ones_are_ignored() {
        let claims = [AddressClaim {
            address: std::net::Ipv6Addr::LOCALHOST.into(),
            phase: Phase::Holding,
            term: u32::MAX,
        }; CLAIMS_PER_DATAGRAM];
        let bytes = encode(&"n".repeat(253), Handicap::Cordoned, &claims).unwrap();
        assert!(bytes.len() <= MAX_LENGTH);
        assert_eq!(decode(&bytes).unwrap().claims, claims);
        assert_eq!(decode(&bytes).unwrap().handicap, Handicap::Cordoned);
        let without_handicap = &bytes[..bytes.len() - 1];
        assert_eq!(decode(without_handicap).unwrap().handicap, Handicap::None);
        assert!((0..without_handicap.len()).all(|length| decode(&bytes[..length]).is_none()));
        assert!(decode(&encode("n\x1b[2J", Handicap::None, &claims).unwrap()).is_none());
    }
}
