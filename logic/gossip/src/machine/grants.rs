//! This node as an elector: what the records and the removals add to the decisions of [`crate::elector`].

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::Machine;
use super::name_owners::Sender;
use super::renames::Successor;
use crate::election::Proposal;
use crate::elector::Decision;
use crate::interface::Time;
use crate::node::Liveness;
use crate::owner::{OwnedSlots, SlotUse};
use crate::record::{Record, name_hash};
use crate::removals::Removals;
use crate::signature::PublicKey;
use crate::swim::Swim;
use crate::wire::{ClaimRequest, Message};

impl Machine {
    pub(super) fn claim_received(
        &mut self,
        sender: &Sender,
        number: u64,
        mut claim: ClaimRequest,
        now: Time,
    ) {
        if sender.name != claim.owner || claim.slot >= self.settings.slots {
            self.malformed += 1;
            return;
        }
        if !self.has_same_number(sender, number) || !self.is_serving() {
            return;
        }
        let successor = Successor {
            name: &sender.name,
            key: sender.key,
            session: claim.session,
            endpoints: &[sender.address.ip()],
        };
        self.follow_rename(successor, now);
        let decision = if self.is_withheld(&claim, sender.key) {
            Decision::Denied
        } else {
            self.elector.claim(&claim, sender.key, now.monotonic)
        };
        if decision == Decision::Stale {
            return;
        }
        let granted = decision != Decision::Denied;
        let was_kept = self.elector.grant(claim.slot).is_some_and(|it| it.is_kept);
        claim.terms.keep &= granted && (was_kept || self.may_promise());
        let is_new_promise = claim.terms.keep && !was_kept;
        if is_new_promise {
            self.elector.keep(claim.slot);
        }
        if decision == Decision::Granted || is_new_promise {
            self.store(now);
        }
        let answer = Message::Answer { of: claim, granted };
        self.send(self.address_of(sender), &answer.under_list(number));
    }

    /// Whether a slot must not go to a node that does not have it yet, although the grants may permit that.
    fn is_withheld(&self, claim: &ClaimRequest, key: PublicKey) -> bool {
        let is_granted = self.elector.grant(claim.slot).map(|it| it.key) == Some(key);
        let is_published = self
            .known_record(&claim.owner)
            .is_some_and(|record| record.key == key && record.slot == Some(claim.slot));
        !is_granted && !is_published && (self.is_reserved(claim, key) || self.comes_last(claim))
    }

    /// Whether another member publishes the slot. This elector may lack that grant, because its disk was restored from a backup.
    fn is_reserved(&self, claim: &ClaimRequest, key: PublicKey) -> bool {
        let is_other_owner = |record: &Record| {
            record.slot == Some(claim.slot) && record.key != key && record.is_since_0_3()
        };
        self.member_records().any(is_other_owner) && self.may_promise()
    }

    /// Whether the slot was taken away from a node while others are free. The claimant may not know of that yet.
    fn comes_last(&self, claim: &ClaimRequest) -> bool {
        let removals = self.removals.iter();
        let last = removals.filter(|it| it.slot == Some(claim.slot)).max();
        // The pods of a host that has lost its state keep their addresses.
        if last.is_none_or(|removal| claim.terms.resume && removal.name == name_hash(&claim.owner))
        {
            return false;
        }
        let granted = self.elector.grants().map(|grant| grant.slot);
        let published = self.member_records().filter_map(|record| record.slot);
        let taken_away = self.removals.iter().filter_map(|removal| removal.slot);
        let used: BTreeSet<u32> = granted.chain(published).chain(taken_away).collect();
        used.len() < self.settings.slots as usize
    }

    /// Whether all electors, also those of the list that this one has accepted, would hold to a promise to keep a grant.
    fn may_promise(&self) -> bool {
        let holds_promises = |seat: &SocketAddr| {
            self.holder(*seat)
                .map_or_else(|| self.is_vacant(*seat), Record::is_since_0_3)
        };
        let accepted = self.election.accepted.as_ref();
        self.settings.keeps_slots
            && self.election.list.addresses.iter().all(holds_promises)
            && !accepted.is_some_and(|proposal| self.adds_older_elector(proposal))
    }

    /// Whether owners may rely on promises, which an elector of release 0.2.0 would break.
    pub(super) fn has_kept_slots(&self) -> bool {
        self.owner.is_kept() || self.elector.grants().any(|grant| grant.is_kept)
    }

    /// Whether a proposal gives a seat to a node of release 0.2.0, or to an unknown one.
    pub(super) fn adds_older_elector(&self, proposal: &Proposal) -> bool {
        proposal.addresses.iter().any(|seat| {
            let Some(id) = proposal.holders.of(*seat) else {
                return !self.member_at(*seat).is_some_and(Record::is_since_0_3);
            };
            let is_recent = |record: &Record| record.id() == id && record.is_since_0_3();
            !self.has_seat(id)
                && !self.member_records().any(is_recent)
                && self.removals.of_id(id).is_none()
        })
    }
}

/// The slots that are not free, by the records of the other nodes.
pub(super) fn owned_slots<'a>(
    records: impl Iterator<Item = &'a Record>,
    removals: &Removals,
    swim: &Swim,
) -> OwnedSlots {
    let published = records.filter_map(|record| {
        let state = swim.state(name_hash(&record.node.name));
        let usage = match state {
            _ if removals.contains(record.key) => return None,
            // A node of release 0.2.0 has forgotten it.
            _ if record.forgotten => SlotUse::TakenAway(0),
            Some((Liveness::Alive, _)) => SlotUse::Alive,
            _ => SlotUse::Silent,
        };
        Some((record.slot?, usage))
    });
    let taken_away = removals
        .iter()
        .filter_map(|removal| Some((removal.slot?, SlotUse::TakenAway(removal.number))));
    let mut owned = OwnedSlots::new();
    for (slot, usage) in published.chain(taken_away) {
        let known = owned.entry(slot).or_insert(usage);
        *known = (*known).max(usage);
    }
    owned
}
