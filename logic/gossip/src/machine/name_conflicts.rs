//! What a node does if another one has its name: the one that is a member keeps it.
//!
//! A clone of a host has its name, its key and its claim, and differs only in the address. So does a host whose address
//! changed during a restart. A node that starts at another address is therefore on *probation*: for [`PROBATION_TIME`],
//! it waits whether anybody knows of a running original.
//!
//! A *duplicate* is another process with this node's name. A *claim* is the ownership of a node CIDR.

use std::net::SocketAddr;
use std::time::Duration;

use super::Machine;
use crate::interface::{NameConflict, Time};
use crate::wire::Message;

/// The original is contacted three times within this time.
const PROBATION_TIME: Duration = Duration::from_secs(5);
/// How long another node with this node's name is reported.
const DUPLICATE_TIMEOUT: Duration = Duration::from_secs(60);
/// Minimum interval between two notices to nodes with the name of another one.
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);

/// Another node with this node's name.
#[derive(Clone, Copy, Debug)]
pub(super) struct Duplicate {
    address: SocketAddr,
    seen: Duration,
    /// Whether a third node has accepted the duplicate as a member.
    is_member: bool,
}

/// The state of a node that has started at another address than its previous process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probation {
    pub previous_address: SocketAddr,
    until: Duration,
    /// The node of which this one has turned out to be a clone.
    original: Option<SocketAddr>,
}

impl Probation {
    pub fn new(previous_address: SocketAddr, now: Time) -> Self {
        Self {
            previous_address,
            until: now.monotonic + PROBATION_TIME,
            original: None,
        }
    }
}

impl Machine {
    /// Whether another node uses this node's name, and which of the two keeps it.
    pub fn name_conflict(&self) -> Option<NameConflict> {
        if let Some(original) = self.probation.and_then(|probation| probation.original) {
            return Some(NameConflict::CloneOf(original));
        }
        let duplicate = self.duplicate?;
        // This node has lost the name if a peer has accepted the duplicate and this node is left without running peers,
        // or if it has no claim.
        let is_excluded = duplicate.is_member && self.swim.active().is_empty();
        Some(if is_excluded || self.owner.claim().is_none() {
            NameConflict::LostTo(duplicate.address)
        } else {
            NameConflict::KeptAgainst(duplicate.address)
        })
    }

    /// See [`crate::Gossip::may_be_clone`].
    pub fn may_be_clone(&self) -> bool {
        self.probation.is_some()
    }

    /// Processes a datagram that another process has sent in this node's name.
    pub(super) fn handle_duplicate_datagram(&mut self, from: SocketAddr, now: Time) {
        // A datagram from this host is one of its previous process.
        if self.is_local(from) {
            return;
        }
        if let Some(probation) = self.probation {
            if probation.previous_address == from {
                // The original still runs, so this node is its clone.
                self.withdraw(from);
            }
            return;
        }
        let is_member = self
            .duplicate
            .is_some_and(|known| known.address == from && known.is_member);
        self.set_duplicate(Duplicate {
            address: from,
            seen: now.monotonic,
            is_member,
        });
        // With a slot, this node is the original, and tells the other one so.
        if self.owner.claim().is_some() {
            let original = self.records.own().local_address();
            self.send_notice(from, &Message::Cloned { original }, now);
        }
    }

    /// Processes [`Message::Cloned`], which says that a node with this node's name and key answers at `original`.
    pub(super) fn handle_clone_notice(&mut self, original: SocketAddr, now: Time) {
        // The notice is about this host's own previous process.
        if self.is_local(original) {
            return;
        }
        if self.probation.is_some() {
            self.withdraw(original);
        } else {
            self.note_accepted_duplicate(original, now);
        }
    }

    /// Notes that a peer has accepted another node with this node's name.
    pub(super) fn note_accepted_duplicate(&mut self, address: SocketAddr, now: Time) {
        self.set_duplicate(Duplicate {
            address,
            seen: now.monotonic,
            is_member: true,
        });
    }

    fn set_duplicate(&mut self, duplicate: Duplicate) {
        let before = self.name_conflict();
        self.duplicate = Some(duplicate);
        self.changed |= self.name_conflict() != before;
    }

    /// Silences this node, a clone, until its process ends. If it kept trying, it would take over at the next reboot of
    /// the original.
    fn withdraw(&mut self, original: SocketAddr) {
        if let Some(probation) = &mut self.probation {
            probation.original = Some(original);
        }
        self.has_left = true;
        self.changed = true;
    }

    /// Informs a node that another one has the same name, by the record of that one.
    pub(super) fn notify_duplicate(&mut self, to: SocketAddr, name: &str, now: Time) {
        if let Some(record) = self.records.get(name) {
            let is_down = false;
            let notice = Message::Records {
                records: vec![(record.clone(), is_down)],
                // The notice requests no records in return.
                wanted: 0,
                more: false,
            };
            self.send_notice(to, &notice, now);
        }
    }

    /// Sends a notice, unless another one was sent within [`NOTICE_INTERVAL`]. A dropped notice is caused again by the
    /// receiver's next datagram.
    pub(super) fn send_notice(&mut self, to: SocketAddr, notice: &Message, now: Time) {
        if self.is_notice_due(now) {
            self.postpone_notices(now);
            self.send(to, notice);
        }
    }

    pub(super) fn is_notice_due(&self, now: Time) -> bool {
        self.next_notice <= now.monotonic
    }

    pub(super) fn postpone_notices(&mut self, now: Time) {
        self.next_notice = now.monotonic + NOTICE_INTERVAL;
    }

    /// Ends the probation, and the report of a duplicate that has not been seen for a while.
    pub(super) fn expire_conflicts(&mut self, now: Time) {
        let is_old =
            |duplicate: Duplicate| now.monotonic.saturating_sub(duplicate.seen) > DUPLICATE_TIMEOUT;
        if self.duplicate.is_some_and(is_old) {
            self.duplicate = None;
            self.changed = true;
        }
        if self
            .probation
            .is_some_and(|probation| probation.until <= now.monotonic)
        {
            self.probation = None;
            self.changed = true;
            // During the probation, the state file has kept the previous address.
            self.store(now);
        }
    }
}
