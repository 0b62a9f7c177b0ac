//! Receives records. Updates, digests and their answers all end in `merge_record`, which checks
//! each record and passes it to the roster and to failure detection.

use std::net::SocketAddr;

use super::Machine;
use super::renames::RenamedProcess;
use crate::interface::Time;
use crate::node::Liveness;
use crate::parts::conflicts::Evidence;
use crate::parts::nat::RecordAddresses;
use crate::parts::sender::{Sender, is_accepted, is_moderately_ahead};
use crate::record::{Identity, Record, first_version, name_hash};
use crate::record_store::AnswerKind;
use crate::wire::Buckets;

impl Machine {
    /// Stores the records that are new to this node, and forwards them with the next updates.
    pub(super) fn handle_updates(&mut self, sender: &Sender, records: Vec<Record>, now: Time) {
        for record in records {
            // Any record may reveal that this host used to be a node and lost its state.
            self.notice_predecessor(&record, now);
            let name = record.node.name.clone();
            let is_new = self.merge_record(record, Liveness::Alive, sender, now);
            if is_new {
                self.roster.schedule_update(name);
            }
        }
    }

    /// Stores the sender's own record, and answers with the records of the buckets whose hashes
    /// differ.
    pub(super) fn handle_digest(
        &mut self,
        sender: &Sender,
        record: Record,
        buckets: &Buckets,
        now: Time,
    ) {
        // Ping the source even if the record is then rejected because of it: the ping tells a
        // sender behind NAT at which address we see it.
        self.test_source(&record, sender, now);
        if sender.name != record.node.name || !is_accepted(&record, sender, now) {
            self.malformed += 1;
            return;
        }
        // The answer is larger than the digest, so send it to the sender's authenticated address.
        // Otherwise a replayed datagram with a forged source could direct it at another host.
        let address = record.address;
        self.merge_record(record, Liveness::Alive, sender, now);
        let differing = self.roster.gossiped().differing(buckets);
        self.send_buckets(address, differing, AnswerKind::WithRequest);
    }

    /// Processes [`Message::Records`]: stores the records, sends the `wanted` buckets in return,
    /// and sends another digest if the sender has more. `wanted` has bit n set for bucket n.
    pub(super) fn handle_records(
        &mut self,
        sender: &Sender,
        records: Vec<(Record, bool)>,
        wanted: u64,
        has_more: bool,
        now: Time,
    ) {
        let mut has_new = false;
        for (record, is_down) in records {
            // Any record may reveal that this host used to be a node and lost its state.
            self.notice_predecessor(&record, now);
            let liveness = if is_down {
                Liveness::Down
            } else {
                Liveness::Alive
            };
            has_new |= self.merge_record(record, liveness, sender, now);
        }
        // Reply to the sender's authenticated address, because the source address can be forged.
        let Some(record) = self.roster.gossiped().get(&sender.name) else {
            return;
        };
        let address = record.address;
        self.send_buckets(address, wanted, AnswerKind::Final);
        // If we learned nothing new, another digest could repeat the same exchange forever.
        if has_more && has_new {
            self.send(address, &self.roster.gossiped().digest());
        }
    }

    /// Sends the records of the buckets in `mask`, in which bit n stands for bucket n.
    fn send_buckets(&mut self, to: SocketAddr, mask: u64, kind: AnswerKind) {
        let swim = &self.swim;
        let is_down = |name: &str| swim.is_down(name_hash(name));
        let messages = self
            .roster
            .gossiped()
            .answer(mask, kind, is_down, &mut self.rng);
        for message in messages {
            self.send(to, &message);
        }
    }

    /// Stores a received record if it is valid and newer than the known one; returns whether it
    /// was. `liveness` is the sender's opinion of the node.
    fn merge_record(
        &mut self,
        record: Record,
        liveness: Liveness,
        sender: &Sender,
        now: Time,
    ) -> bool {
        if !is_accepted(&record, sender, now) {
            return false;
        }
        if record.node.name == self.settings.name {
            self.merge_own_record(&record, now);
            return false;
        }
        if self.is_former_self(&record) {
            // The record is for one of this node's former names, which is no longer a member.
            let tombstone = record.tombstone();
            let is_new = self.roster.gossiped().is_newer(&tombstone) && record.is_signed();
            if is_new {
                self.store_record(tombstone, Liveness::Down, now);
            }
            return is_new;
        }
        if !self.is_newer(&record, sender, now) {
            return false;
        }
        let is_authentic = self.authenticate(&record, sender, now);
        if !is_authentic {
            return false;
        }
        if !record.forgotten {
            self.follow_rename(RenamedProcess::of(&record), now);
        }
        self.store_record(record, liveness, now);
        true
    }

    /// Replaces a peer's record with one that the caller has verified, and updates everything that
    /// depends on it: seats, addresses behind NAT, grants and failure detection.
    pub(super) fn store_record(&mut self, record: Record, liveness: Liveness, now: Time) {
        // This compares the new record with the known one, so it must run before the replacement.
        self.follow_holder(&record);
        let name = record.node.name.clone();
        let former_addresses = self.roster.known_record(&name).map(RecordAddresses::of);
        if former_addresses.is_some_and(|former| former != RecordAddresses::of(&record)) {
            // Any liveness check in progress was for the node's former address.
            self.checks.cancel(&name);
        }
        let is_tombstone = record.forgotten;
        let session = record.session;
        let identity = Identity {
            generation: record.generation,
            id: name_hash(&name),
            addr: record.address,
        };

        if let Some(former) = former_addresses {
            self.nat.follow_record(&record, former);
        }
        self.roster.insert(record);
        self.test_site(&name, now);
        self.outbox.schedule_store(now);
        if is_tombstone {
            let had_grants = self.elector.forget(&name, session);
            if had_grants {
                self.store(now);
            }
        }

        let liveness = if is_tombstone {
            Liveness::Down
        } else {
            liveness
        };
        let messages = self.swim.add(identity, liveness, now.monotonic);
        self.send_swim(messages);
        // Don't wait for the next round to pick up the first member.
        if self.swim.is_alone() {
            self.roster.refresh_liveness(&mut self.swim, now);
        }
    }

    /// Reacts to a record with this node's name, which another process may have created.
    fn merge_own_record(&mut self, record: &Record, now: Time) {
        if !record.is_signed() {
            return;
        }
        let own = self.roster.own();
        let is_own_installation = record.key == own.key && record.instance == own.instance;
        // A different key at the same address belongs to an earlier installation of this node.
        let is_same_host =
            record.local_address() == own.local_address() && record.reach() == own.reach();
        let is_of_other_host = !is_own_installation && !is_same_host;
        if is_of_other_host && !record.forgotten {
            // The peer that sent this record believes that another host owns our name.
            self.note_duplicate(record.local_address(), Evidence::AcceptedByPeer, now);
            return;
        }
        let is_newer = record.stamp() > own.stamp();
        // Outbid the record with a higher session. Peers would reject a session that is far ahead
        // of the clock, so ignore another installation's record if it would force that.
        if is_newer && (is_own_installation || is_moderately_ahead(record, now)) {
            // This node was forgotten while running, was reinstalled, or was restored from a
            // backup.
            self.start_session_after(record, now);
        }
    }

    /// Starts a session and a SWIM identity that are newer than the record's, so that peers accept
    /// this node again.
    fn start_session_after(&mut self, record: &Record, now: Time) {
        let session = record.session.saturating_add(1);
        // Peers ignore an identity older than the one they know, and SWIM would only raise the
        // generation one step at a time.
        let old = self.swim.identity();
        let known_generation = record.generation.max(old.generation);
        let identity = Identity {
            generation: session.max(known_generation.saturating_add(1)),
            ..old
        };
        let messages = self.swim.change_identity(identity, now.monotonic);
        self.send_swim(messages);
        self.owner.start_session(session, now.monotonic);
        self.roster.change_own(|own| {
            own.session = session;
            own.version = first_version(own.is_trusting());
        });
        self.store(now);
    }
}
