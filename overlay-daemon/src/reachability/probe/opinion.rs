//! The byte in a probe that carries the sender's view of the path.

use std::net::IpAddr;

use node_api::channel::probe::{headers, payload};
use node_api::channel::{HEADER_LENGTH, Kind};

/// The opinion's offset in a datagram, after the byte that reports an address change.
pub(super) const POSITION: usize = HEADER_LENGTH + 1;

/// The `size` that makes [`Opinion::datagram`] as small as possible.
pub(super) const SMALLEST: u32 = 0;

/// What the sender of a probe thinks of the path. The numbers are part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Opinion {
    /// The sender is a CLI command, which expects the whole request echoed back.
    Missing = 0,
    /// The datagram belongs to a test, and says nothing about the path.
    Test = 1,
    Works = 2,
    /// The sender has just lost a probe or has just started, and asks the receiver to probe too.
    Doubtful = 3,
    /// The path carries less than the minimum MTU of the pods.
    LosesLargePackets = 4,
}

impl Opinion {
    /// The opinion in a datagram. An unknown number, from a later version, says nothing about the
    /// path.
    pub(super) fn of(datagram: &[u8]) -> Self {
        match datagram.get(POSITION) {
            None | Some(0) => Self::Missing,
            Some(2) => Self::Works,
            Some(3) => Self::Doubtful,
            Some(4) => Self::LosesLargePackets,
            Some(_) => Self::Test,
        }
    }

    /// Builds a payload with this opinion for an IP packet of `size` bytes. `size` is raised to the
    /// minimum if necessary.
    pub(super) fn datagram(self, kind: Kind, id: u64, to: IpAddr, size: u32) -> Vec<u8> {
        let mut bytes = payload(kind, id, to, size.max(smallest_size(to)));
        bytes[POSITION] = self as u8;
        bytes
    }
}

/// The size in bytes of a packet that ends with the opinion.
pub(super) fn smallest_size(to: IpAddr) -> u32 {
    headers(to) + POSITION as u32 + 1
}
