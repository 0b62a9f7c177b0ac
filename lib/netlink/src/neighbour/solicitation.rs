//! Makes the kernel send an ARP request or a neighbour solicitation at once, and reads the result.

use std::net::IpAddr;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::neighbour::{NeighbourFlags, NeighbourState};
use nix::libc::{RTM_DELNEIGH, RTM_NEWNEIGH};

use super::{get, message, object};
use crate::error::Result;
use crate::request::Request;
use crate::socket::Socket;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reachability {
    /// The neighbour has answered since the last solicitation.
    Confirmed,
    /// The MAC is cached, but not recently confirmed.
    Cached,
    /// The MAC is configured.
    Static,
    /// The MAC is not known.
    Unknown,
}

/// A neighbour to probe.
#[derive(Clone, Copy, Debug)]
pub struct Solicitation {
    /// Index of the link.
    pub dev: u32,
    pub ip: IpAddr,
}

impl Solicitation {
    /// Builds the requests that probe the whole segment. The first one deletes the entry, and fails
    /// if there is none. Equivalent to [`Self::forget`] followed by
    /// `ip neighbour replace IP dev NAME use`.
    pub fn broadcast(&self) -> [Request; 2] {
        let mut message = message(self.dev, self.ip, NeighbourState::None);
        message.header.flags = NeighbourFlags::Use;
        [
            self.forget(),
            Request::new(
                RTM_NEWNEIGH,
                NLM_F_CREATE | NLM_F_REPLACE,
                &message,
                "resolve",
                object(self.dev, self.ip),
            ),
        ]
    }

    /// Builds the requests that probe the cached MAC, which stays in use meanwhile. Equivalent to
    /// `ip neighbour change IP dev NAME nud stale`, then `nud probe`: the kernel only sends a probe
    /// when the state changes.
    pub fn unicast(&self) -> [Request; 2] {
        [NeighbourState::Stale, NeighbourState::Probe].map(|state| {
            Request::new(
                RTM_NEWNEIGH,
                NLM_F_REPLACE,
                &message(self.dev, self.ip, state),
                "probe",
                object(self.dev, self.ip),
            )
        })
    }

    /// Deletes the entry. Equivalent to `ip neighbour delete IP dev NAME`.
    pub fn forget(&self) -> Request {
        Request::new(
            RTM_DELNEIGH,
            0,
            &message(self.dev, self.ip, NeighbourState::None),
            "delete",
            object(self.dev, self.ip),
        )
    }
}

impl Reachability {
    pub(crate) fn read(socket: &mut Socket, dev: u32, ip: IpAddr) -> Result<Self> {
        let Some(entry) = get(socket, dev, ip)? else {
            return Ok(Self::Unknown);
        };
        Ok(match entry.header.state {
            NeighbourState::Reachable => Self::Confirmed,
            NeighbourState::Stale | NeighbourState::Delay | NeighbourState::Probe => Self::Cached,
            NeighbourState::Permanent | NeighbourState::Noarp => Self::Static,
            _ => Self::Unknown,
        })
    }
}
