//! Permanently removes nodes and spreads the [removals](crate::removals). A node that learns of its
//! own removal stops sending.
//!
//! A removal names a node's key. Its author immediately sends it to all members. Every digest is
//! followed by a hash of all removals, so a node that missed one notices the mismatch and exchanges
//! the whole set with that peer.

use std::net::SocketAddr;

use super::Machine;
use crate::interface::Time;
use crate::node::Liveness;
use crate::parts::sender::Sender;
use crate::removals::{REMOVALS_PER_MESSAGE, Removal};
use crate::signature::PublicKey;
use crate::transit::{Lane, NodeId};
use crate::wire::Message;

impl Machine {
    /// Whether the node with this key has left or was removed.
    pub fn is_removed(&self, key: PublicKey) -> bool {
        self.removals.contains(key)
    }

    /// Whether the named node is a member, or the last node with this name was one.
    pub fn knows(&self, name: &str) -> bool {
        self.roster.known_record(name).is_some()
    }

    /// Removes the named node, and takes its slot away.
    pub(super) fn expel(&mut self, name: &str, now: Time) {
        let Some(record) = self.roster.known_record(name).cloned() else {
            return;
        };
        // A renamed node's former name has the key of a current member, which must not be removed.
        // Nor do we remove our own key here.
        let is_renamed = record.forgotten
            && self
                .roster
                .member_records()
                .any(|member| member.key == record.key);
        if record.key != self.record().key && !is_renamed {
            self.remove(record.key, name, record.slot, now);
        }
        // Add a tombstone too, because a removal can't identify a node whose key is unknown.
        self.forget(name, now);
    }

    /// Creates, spreads and applies a removal for the node with this key. `slot` is the slot that
    /// the node loses.
    pub(super) fn remove(&mut self, key: PublicKey, name: &str, slot: Option<u32>, now: Time) {
        if self.removals.contains(key) {
            return;
        }
        tracing::info!(node = name, "removed node {name} from the cluster");
        let removal = self.removals.next(key, name, slot);
        // Send the removal before applying it. Afterwards the removed node is no longer a member
        // and wouldn't receive it.
        self.send_to_members(removal);
        self.merge_removals(&[removal], now);
        // If the node was an elector and the rest don't form a majority, force a new list.
        self.begin_recovery(NodeId::of(key), now);
    }

    /// Removes this node, which has no pods left, so that it can't rejoin from a backup.
    pub(super) fn send_own_removal(&mut self) {
        let own = self.roster.own();
        // Without pods, the slot is simply free: the removal does not have to delay its next grant.
        let slot_taken_away = None;
        let removal = self.removals.next(own.key, &own.node.name, slot_taken_away);
        self.send_to_members(removal);
        self.removals.merge(&[removal]);
    }

    fn send_to_members(&mut self, removal: Removal) {
        let peers = self.roster.peer_records();
        let addresses: Vec<SocketAddr> = peers.map(|record| record.address).collect();
        for address in addresses {
            self.send(address, &single_removal(removal));
        }
    }

    /// Merges removals. If any are new, forgets the removed members and frees their grants. If this
    /// node is among them, it stops sending.
    pub(super) fn merge_removals(&mut self, removals: &[Removal], now: Time) {
        let has_changed = self.removals.merge(removals);
        if !has_changed {
            return;
        }
        let removed = self
            .roster
            .member_records()
            .filter(|record| self.is_removed(record.key));
        let names: Vec<String> = removed.map(|record| record.node.name.clone()).collect();
        // Bind first: once these members are forgotten, a seat held only by address would pass to
        // the next host at that address.
        self.bind_seats_of(&names);
        for name in names {
            self.forget(&name, now);
        }
        self.release_removed_grants();
        self.owner.search_again(now.monotonic);
        if self.is_removed(self.record().key) {
            self.owner.lose("the node was removed", now.monotonic);
            self.claim = self.owner.state(now.monotonic);
            self.has_left = true;
        }
        self.outbox.note_change();
        self.store(now);
    }

    pub(super) fn release_removed_grants(&mut self) {
        self.elector
            .remove(|grant| self.removals.contains(grant.key));
    }

    /// Sends all our removals and requests the sender's.
    pub(super) fn exchange_removals(&mut self, sender: &Sender) {
        self.reply_with_removals(sender);
        let request = Message::Removals {
            removals: Vec::new(),
            wants_reply: true,
        };
        self.send(self.roster.address_of(sender), &request);
    }

    /// Sends all removals to the sender, in as many datagrams as they need.
    pub(super) fn reply_with_removals(&mut self, sender: &Sender) {
        let all: Vec<Removal> = self.removals.iter().copied().collect();
        for part in all.chunks(REMOVALS_PER_MESSAGE) {
            let message = Message::Removals {
                removals: part.to_vec(),
                wants_reply: false,
            };
            self.send(self.roster.address_of(sender), &message);
        }
    }

    /// Sends a removed node its removal. The node may be at any address, also behind NAT, so the
    /// datagram is sealed for its transit address.
    pub(super) fn notify_removed(&mut self, to: SocketAddr, key: PublicKey, now: Time) {
        if let Some(removal) = self.removals.of(key).copied()
            && self.outbox.admit_notice(now)
        {
            self.transmit(
                to,
                NodeId::of(key).address(Lane::ANY),
                &single_removal(removal),
            );
        }
    }

    /// Removes a node permanently by publishing a tombstone.
    pub(super) fn forget(&mut self, name: &str, now: Time) {
        if name == self.settings.name {
            return;
        }
        if let Some(record) = self.roster.known_record(name)
            && !record.forgotten
        {
            let tombstone = record.tombstone();
            self.store_record(tombstone, Liveness::Down, now);
            self.roster.schedule_update(name.to_owned());
        }
    }

    /// Gives up the slot and stops sending. This node's tombstone goes out to all peers twice,
    /// because there is no chance to retry later.
    pub(super) fn retire(&mut self, now: Time) {
        self.owner.lose("the node leaves", now.monotonic);
        self.claim = self.owner.state(now.monotonic);
        self.store(now);
        let tombstone = Message::Updates(vec![self.roster.own().tombstone()]);
        let peers = self.nodes().map(|member| member.address);
        for peer in peers.collect::<Vec<_>>().repeat(2) {
            self.send(peer, &tombstone);
        }
        self.has_left = true;
        self.outbox.note_change();
    }
}

fn single_removal(removal: Removal) -> Message {
    Message::Removals {
        removals: vec![removal],
        wants_reply: false,
    }
}
