//! Handles another node using this node's name. Whichever is already a member keeps the name.
//!
//! A cloned host has the same name, key and claim as its original, and differs only in its address.
//! The same is true of a host whose address changed during a restart. A node that starts at a new
//! address is therefore on *probation*: it waits a few seconds to see whether anyone knows of a
//! running original.
//!
//! A *duplicate* is another process with this node's name.

use std::net::SocketAddr;

use super::Machine;
use crate::interface::{NameConflict, Time};
use crate::parts::conflicts::Evidence;
use crate::wire::Message;

impl Machine {
    /// Whether another node uses this node's name.
    pub fn name_conflict(&self) -> Option<NameConflict> {
        self.conflicts.verdict(&self.swim, &self.owner)
    }

    /// Whether this node may be a clone: its state file was written at another address, where the
    /// original may still be running. If so, this node must not use its claim.
    pub fn may_be_clone(&self) -> bool {
        self.conflicts.is_on_probation()
    }

    /// Processes a datagram that another process has sent in this node's name.
    pub(super) fn handle_duplicate_datagram(&mut self, from: SocketAddr, now: Time) {
        // A datagram from this host must have come from our own previous process.
        if self.is_local(from) {
            return;
        }
        if let Some(previous_address) = self.conflicts.previous_address() {
            if previous_address == from {
                // The original is still running, so this node is its clone.
                self.withdraw(from);
            }
            return;
        }
        self.note_duplicate(from, Evidence::Datagram, now);
        // If this node holds a slot, it is the original. Tell the sender.
        if self.owner.claim().is_some() {
            let original = self.roster.own().local_address();
            self.send_notice(from, &Message::Cloned { original }, now);
        }
    }

    /// Processes [`Message::Cloned`], which says that a node with this node's name and key answers
    /// at `original`.
    pub(super) fn handle_clone_notice(&mut self, original: SocketAddr, now: Time) {
        // The notice is about this host's own previous process.
        if self.is_local(original) {
            return;
        }
        if self.conflicts.is_on_probation() {
            self.withdraw(original);
        } else {
            self.note_duplicate(original, Evidence::AcceptedByPeer, now);
        }
    }

    pub(super) fn note_duplicate(&mut self, address: SocketAddr, evidence: Evidence, now: Time) {
        let before = self.name_conflict();
        self.conflicts.note_duplicate(address, evidence, now);
        if self.name_conflict() != before {
            self.outbox.note_change();
        }
    }

    /// Silences this node, which is a clone, until the process exits. If it kept trying, it would
    /// take over the next time the original rebooted.
    fn withdraw(&mut self, original: SocketAddr) {
        self.conflicts.note_original(original);
        self.has_left = true;
        self.outbox.note_change();
    }

    /// Tells a node that its name is taken, by sending it the name owner's record.
    pub(super) fn notify_duplicate(&mut self, to: SocketAddr, name: &str, now: Time) {
        if let Some(record) = self.roster.gossiped().get(name) {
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

    /// Sends a notice, subject to the rate limit.
    pub(super) fn send_notice(&mut self, to: SocketAddr, notice: &Message, now: Time) {
        if self.outbox.admit_notice(now) {
            self.send(to, notice);
        }
    }

    /// Ends the probation when it is over, and stops reporting a duplicate that hasn't been seen
    /// for a while.
    pub(super) fn expire_conflicts(&mut self, now: Time) {
        if self.conflicts.expire_duplicate(now) {
            self.outbox.note_change();
        }
        if self.conflicts.expire_probation(now) {
            self.outbox.note_change();
            // The state file kept the previous address during the probation.
            self.store(now);
        }
    }
}
