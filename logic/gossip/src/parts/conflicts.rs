//! What this node knows about other processes with its name, and whether it may be a clone itself.

use std::net::SocketAddr;
use std::time::Duration;

use crate::interface::{NameConflict, Time};
use crate::owner::Owner;
use crate::swim::Swim;

/// Long enough to try contacting the original three times.
const PROBATION_TIME: Duration = Duration::from_secs(5);
/// How long a duplicate is still reported after it was last seen.
const DUPLICATE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct NameConflicts {
    duplicate: Option<Duplicate>,
    probation: Option<Probation>,
}

/// Another node with this node's name.
#[derive(Clone, Copy, Debug)]
struct Duplicate {
    address: SocketAddr,
    seen: Duration,
    /// Whether a third node has accepted the duplicate as a member.
    is_member: bool,
}

/// The state of a node whose address changed across a restart.
#[derive(Clone, Copy, Debug)]
struct Probation {
    previous_address: SocketAddr,
    until: Duration,
    /// The original's address, once this node has turned out to be a clone.
    original: Option<SocketAddr>,
}

impl NameConflicts {
    /// A node that has moved from `previous_address` begins on probation.
    pub fn new(previous_address: Option<SocketAddr>, now: Time) -> Self {
        let probation = previous_address.map(|previous_address| Probation {
            previous_address,
            until: now.monotonic + PROBATION_TIME,
            original: None,
        });
        Self {
            duplicate: None,
            probation,
        }
    }

    /// Whether another node uses this node's name, and which of the two keeps it.
    pub fn verdict(&self, swim: &Swim, owner: &Owner) -> Option<NameConflict> {
        if let Some(original) = self.probation.and_then(|probation| probation.original) {
            return Some(NameConflict::CloneOf(original));
        }
        let duplicate = self.duplicate?;
        // This node has lost the name if a peer has accepted the duplicate and this node is left
        // without running peers, or if it has no claim.
        let is_excluded = duplicate.is_member && swim.is_alone();
        Some(if is_excluded || owner.claim().is_none() {
            NameConflict::LostTo(duplicate.address)
        } else {
            NameConflict::KeptAgainst(duplicate.address)
        })
    }

    pub fn is_on_probation(&self) -> bool {
        self.probation.is_some()
    }

    /// While on probation, the address at which the original would be running.
    pub fn previous_address(&self) -> Option<SocketAddr> {
        self.probation.map(|probation| probation.previous_address)
    }

    /// Notes that this node, which is on probation, is a clone.
    pub fn note_original(&mut self, original: SocketAddr) {
        if let Some(probation) = &mut self.probation {
            probation.original = Some(original);
        }
    }

    pub fn note_duplicate(&mut self, address: SocketAddr, evidence: Evidence, now: Time) {
        let was_member = self
            .duplicate
            .is_some_and(|known| known.address == address && known.is_member);
        self.duplicate = Some(Duplicate {
            address,
            seen: now.monotonic,
            is_member: was_member || evidence == Evidence::AcceptedByPeer,
        });
    }

    /// Forgets a duplicate that has not been seen for a while; returns whether it did.
    pub fn expire_duplicate(&mut self, now: Time) -> bool {
        let expired = self
            .duplicate
            .take_if(|duplicate| now.monotonic.saturating_sub(duplicate.seen) > DUPLICATE_TIMEOUT);
        expired.is_some()
    }

    /// Ends the probation if its time is over; returns whether it did.
    pub fn expire_probation(&mut self, now: Time) -> bool {
        let expired = self
            .probation
            .take_if(|probation| probation.until <= now.monotonic);
        expired.is_some()
    }
}

/// How this node has learned of a duplicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    Datagram,
    AcceptedByPeer,
}
