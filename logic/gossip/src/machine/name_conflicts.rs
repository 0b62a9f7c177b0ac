//! What a node does if another one has its name: the one that is a member keeps it.
//!
//! A clone of a host has its name, its key and its claim, and differs only in the address. So does a host whose address changed during
//! a restart. A node that starts at another address therefore waits for [`PROBATION_TIME`] whether anybody knows of a running original.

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
    /// Whether a third node has accepted it.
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
    /// See [`crate::Gossip::name_conflict`].
    pub fn name_conflict(&self) -> Option<NameConflict> {
        if let Some(original) = self.probation.and_then(|probation| probation.original) {
            return Some(NameConflict::CloneOf(original));
        }
        let duplicate = self.duplicate?;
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
    pub(super) fn duplicate_heard(&mut self, from: SocketAddr, now: Time) {
        match self.probation {
            _ if self.is_local(from) => {}
            Some(probation) if probation.previous_address == from => self.withdraw(from),
            Some(_) => {}
            None => {
                let known = self.duplicate.filter(|known| known.address == from);
                self.set_duplicate(Duplicate {
                    address: from,
                    seen: now.monotonic,
                    is_member: known.is_some_and(|known| known.is_member),
                });
                if self.owner.claim().is_some() {
                    let original = self.records.own().local_address();
                    self.send_notice(from, &Message::Cloned { original }, now);
                }
            }
        }
    }

    /// Processes [`Message::Cloned`].
    pub(super) fn original_reported(&mut self, original: SocketAddr, now: Time) {
        if self.is_local(original) {
            return;
        }
        if self.probation.is_some() {
            self.withdraw(original);
        } else {
            self.duplicate_reported(original, now);
        }
    }

    /// A peer has accepted another node with this node's name.
    pub(super) fn duplicate_reported(&mut self, address: SocketAddr, now: Time) {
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

    /// A clone stays silent until its process ends. Otherwise it would take over at the next reboot of the original.
    fn withdraw(&mut self, original: SocketAddr) {
        if let Some(probation) = &mut self.probation {
            probation.original = Some(original);
        }
        (self.has_left, self.changed) = (true, true);
    }

    /// Informs a node that another one has the same name, by the record of that one.
    pub(super) fn notify_duplicate(&mut self, to: SocketAddr, name: &str, now: Time) {
        if let Some(record) = self.records.get(name) {
            let notice = Message::Records {
                records: vec![(record.clone(), false)],
                wanted: 0,
                more: false,
            };
            self.send_notice(to, &notice, now);
        }
    }

    pub(super) fn send_notice(&mut self, to: SocketAddr, notice: &Message, now: Time) {
        if self.is_notice_due(now) {
            self.postpone_notices(now);
            self.send(to, notice);
        }
    }

    pub(super) fn is_notice_due(&self, now: Time) -> bool {
        self.next_duplicate_notice <= now.monotonic
    }

    pub(super) fn postpone_notices(&mut self, now: Time) {
        self.next_duplicate_notice = now.monotonic + NOTICE_INTERVAL;
    }

    /// Ends the probation, and the report of a duplicate that has not been seen for a while.
    pub(super) fn expire_conflicts(&mut self, now: Time) {
        let at = now.monotonic;
        let is_old = |known: &mut Duplicate| at.saturating_sub(known.seen) > DUPLICATE_TIMEOUT;
        self.changed |= self.duplicate.take_if(is_old).is_some();
        if self.probation.take_if(|it| it.until <= at).is_some() {
            self.changed = true;
            self.store(now);
        }
    }
}
