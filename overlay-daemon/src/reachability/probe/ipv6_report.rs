//! The byte in a probe that says whether its sender is receiving our IPv6 probes.
//!
//! Dual-stack nodes probe each other over IPv4, and test IPv6 with [one-way
//! probes](super::one_way). Only the receiver of those probes notices a loss, so it reports the
//! loss in this byte.

use super::opinion::POSITION as OPINION_POSITION;

const POSITION: usize = OPINION_POSITION + 1;

/// The numbers are part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ipv6Report {
    /// The sender sends no IPv6 probes, or has no result yet. If we receive no IPv6 probes from
    /// this sender, that doesn't mean that the path is broken.
    Absent = 0,
    /// The sender sends IPv6 probes, and receives them.
    NoLoss = 1,
    /// The sender sends IPv6 probes, and receives none.
    Loss = 2,
}

impl Ipv6Report {
    pub(super) fn of(probe: &[u8]) -> Self {
        match probe.get(POSITION) {
            Some(1) => Self::NoLoss,
            Some(2) => Self::Loss,
            _ => Self::Absent,
        }
    }

    /// Appends the report to a probe that ends with its opinion.
    pub(super) fn append_to(self, probe: &mut Vec<u8>) {
        if self != Self::Absent {
            probe.push(self as u8);
        }
    }
}

/// The direction in which IPv6 packets are lost between this node and a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ipv6Loss {
    Inbound,
    Outbound,
    Both,
}
