//! This node's role as an elector: refines the decisions of [`crate::elector`] using the records
//! and removals.

use std::collections::BTreeSet;

use super::Machine;
use super::renames::RenamedProcess;
use crate::elector::Decision;
use crate::interface::Time;
use crate::node::Liveness;
use crate::owner::{OwnedSlots, SlotUse};
use crate::parts::sender::Sender;
use crate::record::{Record, name_hash};
use crate::removals::Removals;
use crate::signature::PublicKey;
use crate::swim::Swim;
use crate::wire::{ClaimRequest, Message};

impl Machine {
    /// Decides on a claim and answers it, if this node serves as an elector of the list with this
    /// number. A new grant or promise is stored before the answer.
    pub(super) fn handle_claim(
        &mut self,
        sender: &Sender,
        list_number: u64,
        mut claim: ClaimRequest,
        now: Time,
    ) {
        if sender.name != claim.owner || claim.slot >= self.settings.slots {
            self.malformed += 1;
            return;
        }
        if list_number != self.election.list.number {
            self.send_list_if_outdated(sender, list_number);
            return;
        }
        if !self.is_serving() {
            return;
        }
        // If the claimant restarted under a new name, move its grant to that name first.
        let claimant = RenamedProcess {
            name: &sender.name,
            key: sender.key,
            session: claim.session,
            endpoints: &[sender.address.ip()],
        };
        self.follow_rename(claimant, now);
        let decision = if self.is_withheld(&claim, sender.key) {
            Decision::Denied
        } else {
            self.elector.claim(&claim, sender.key, now.monotonic)
        };
        // An outdated claim, or one for a slot with several grants, gets no answer.
        if decision == Decision::Stale {
            return;
        }
        let granted = decision != Decision::Denied;
        let was_kept = self
            .elector
            .grant(claim.slot)
            .is_some_and(|grant| grant.is_kept);
        // The answer echoes the claim, with `keep` now carrying our promise.
        claim.terms.keep &= granted && (was_kept || self.settings.keeps_slots);
        let is_new_promise = claim.terms.keep && !was_kept;
        if is_new_promise {
            self.elector.keep(claim.slot);
        }
        if decision == Decision::Granted || is_new_promise {
            self.store(now);
        }
        let answer = Message::Answer { of: claim, granted };
        self.send(
            self.roster.address_of(sender),
            &answer.under_list(list_number),
        );
    }

    /// Whether to refuse the slot to a node that doesn't hold it yet, even if the grants would
    /// allow it.
    fn is_withheld(&self, claim: &ClaimRequest, key: PublicKey) -> bool {
        let is_granted = self.elector.grant(claim.slot).map(|grant| grant.key) == Some(key);
        let is_published = self
            .roster
            .known_record(&claim.owner)
            .is_some_and(|record| record.key == key && record.slot == Some(claim.slot));
        !is_granted && !is_published && (self.is_reserved(claim, key) || self.comes_last(claim))
    }

    /// Whether another member publishes the claimed slot as its own. This elector may lack that
    /// member's grant if the elector's disk was restored from a backup. Always false if grants are
    /// configured to expire.
    fn is_reserved(&self, claim: &ClaimRequest, key: PublicKey) -> bool {
        let is_other_owner = |record: &Record| record.slot == Some(claim.slot) && record.key != key;
        self.settings.keeps_slots && self.roster.member_records().any(is_other_owner)
    }

    /// Whether the slot is held back until all others are used, because it was taken away from a
    /// removed node that may still be running. The claimant may not know about the removal yet.
    fn comes_last(&self, claim: &ClaimRequest) -> bool {
        let removals = self.removals.iter();
        let last_removal = removals
            .filter(|removal| removal.slot == Some(claim.slot))
            .max();
        let Some(last_removal) = last_removal else {
            return false;
        };
        // A host that lost its state may resume its slot, so that its pods keep their addresses.
        if claim.terms.resume && last_removal.name == name_hash(&claim.owner) {
            return false;
        }
        let granted = self.elector.grants().map(|grant| grant.slot);
        let published = self
            .roster
            .member_records()
            .filter_map(|record| record.slot);
        let taken_away = self.removals.iter().filter_map(|removal| removal.slot);
        let used: BTreeSet<u32> = granted.chain(published).chain(taken_away).collect();
        // The claim waits while any slot is still unused.
        used.len() < self.settings.slots as usize
    }
}

/// Returns the slots that aren't free, according to the other nodes' records and the removals. If a
/// slot has several uses, the one that delays a claim the most wins.
pub(super) fn owned_slots<'a>(
    records: impl Iterator<Item = &'a Record>,
    removals: &Removals,
    swim: &Swim,
) -> OwnedSlots {
    let not_removed = records.filter(|record| !removals.contains(record.key));
    let published = not_removed.filter_map(|record| {
        let usage = if record.forgotten {
            // The owner was forgotten, but we know of no removal for it. Removals are numbered from
            // 1, so 0 sorts this slot before all other slots that were taken away.
            SlotUse::TakenAway(0)
        } else if let Some((Liveness::Alive, _)) = swim.state(name_hash(&record.node.name)) {
            SlotUse::Alive
        } else {
            SlotUse::Silent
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
