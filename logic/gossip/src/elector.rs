//! The elector: grants each slot to one owner at a time.
//!
//! ```text
//!           claim by anybody              release, newer attempt of the owner, or `forget`
//! ┌──────┐ ─────────────────▶ ┌─────────┐ ────────────────────────────────────────────────▶ free
//! │ free │                    │ granted │ ──┐ claim by the owner: confirmed
//! └──────┘                    └─────────┘ ◀─┘ claim by another node: denied; granted if the
//!                                             quarantine is over and the grant is not kept
//! ```
//!
//! After a handover, a slot can be *contested*: the copies name several owners, at most one of
//! which has a majority. The elector ignores the contenders' claims and denies everyone else's
//! until all but one contender have given up the slot or the quarantine is over.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::claim::{Claim, Grant};
use crate::signature::PublicKey;
use crate::wire::ClaimRequest;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The slot was already granted to the sender: answer.
    Confirmed,
    /// The slot is newly granted to the sender: store the grants, then answer.
    Granted,
    /// The slot belongs to another node: answer.
    Denied,
    /// The claim is older than this owner's last known claim, or its slot is contested: ignore.
    Stale,
}

/// The only grant of a slot.
#[derive(Debug)]
struct UncontestedGrant {
    grant: Grant,
    /// When the owner last claimed the slot, on this process's monotonic clock. The quarantine runs
    /// from this time.
    last_claim: Duration,
}

#[derive(Debug)]
pub struct Elector {
    /// Keyed by slot.
    grants: BTreeMap<u32, UncontestedGrant>,
    /// The grants of contested slots, and the start of their quarantine.
    contested: Vec<Grant>,
    contested_since: Duration,
    quarantine: Duration,
}

impl Elector {
    /// Creates an elector from stored or copied grants, keeping only each owner's newest grant. The
    /// quarantine restarts, because the time of the last claim is unknown.
    pub fn new(grants: Vec<Grant>, quarantine: Duration, now: Duration) -> Self {
        // Start with every grant contested; `settle` moves out the ones that have no rival.
        let mut elector = Self {
            grants: BTreeMap::new(),
            contested: newest_of_each_owner(grants),
            contested_since: now,
            quarantine,
        };
        elector.settle();
        elector
    }

    /// All grants, to be stored.
    pub fn grants(&self) -> impl Iterator<Item = &Grant> {
        let grants = self.grants.values().map(|held| &held.grant);
        grants.chain(&self.contested)
    }

    /// The grant of a slot, unless it is contested.
    pub fn grant(&self, slot: u32) -> Option<&Grant> {
        self.grants.get(&slot).map(|held| &held.grant)
    }

    /// The grants whose owners haven't sent a claim for longer than the quarantine.
    pub fn silent(&self, now: Duration) -> impl Iterator<Item = &Grant> {
        let grants = self.grants.values();
        grants
            .filter(move |held| now.saturating_sub(held.last_claim) > self.quarantine)
            .map(|held| &held.grant)
    }

    /// Promises that the grant of a slot does not expire. The grant must be stored before the
    /// answer is sent.
    pub fn keep(&mut self, slot: u32) {
        if let Some(held) = self.grants.get_mut(&slot) {
            held.grant.is_kept = true;
        }
    }

    /// Decides on a new or repeated claim that is signed with `key`.
    pub fn claim(&mut self, claim: &ClaimRequest, key: PublicKey, now: Duration) -> Decision {
        let (decision, reason) = self.decide(claim, key, now);
        tracing::debug!(
            owner = claim.owner,
            slot = claim.slot,
            attempt = claim.attempt,
            ?decision,
            reason,
            "received a claim for a subnet"
        );
        decision
    }

    /// Applies a claim to the grants. Returns the decision, and its reason for the log.
    fn decide(
        &mut self,
        claim: &ClaimRequest,
        key: PublicKey,
        now: Duration,
    ) -> (Decision, &'static str) {
        let is_of_claimant = |grant: &Grant| is_owner(grant, &claim.owner, claim.instance, key);
        // Contested grants expire together, because no claim confirms them.
        if now.saturating_sub(self.contested_since) > self.quarantine {
            self.contested.retain(|grant| grant.is_kept);
        }
        let previous = self.grants().find(|grant| is_of_claimant(grant));
        // Compare sessions first: a later session with an earlier attempt means that the owner was
        // restored from a backup.
        if previous
            .is_some_and(|grant| (grant.session, grant.attempt) > (claim.session, claim.attempt))
        {
            return (Decision::Stale, "older than the owner's last claim");
        }
        // Only the owner can release the elector from its promise, in a later session.
        let is_kept = claim.terms.keep
            && previous.is_some_and(|grant| grant.is_kept && grant.slot == claim.slot);

        // A different attempt number means that the claimant has given up its contested slot.
        self.contested
            .retain(|grant| !is_of_claimant(grant) || grant.attempt == claim.attempt);
        self.settle();
        let contenders = || {
            self.contested
                .iter()
                .filter(|grant| grant.slot == claim.slot)
        };
        if contenders().any(is_of_claimant) {
            return (Decision::Stale, "the slot is contested");
        }
        if contenders().next().is_some() {
            return (Decision::Denied, "the slot is contested");
        }

        let mut reason = "the slot was free";
        if let Some(UncontestedGrant { grant, last_claim }) = self.grants.get_mut(&claim.slot) {
            if is_of_claimant(grant) {
                // Any other claim by the owner replaces the grant below, so that the new attempt,
                // session or key is stored.
                let is_repetition = grant.attempt == claim.attempt
                    && grant.session == claim.session
                    && grant.key == key;
                if is_repetition {
                    *last_claim = now;
                    return (Decision::Confirmed, "granted before");
                }
            } else if grant.is_kept || now.saturating_sub(*last_claim) <= self.quarantine {
                return (Decision::Denied, "owned by another node");
            } else {
                reason = "the quarantine of the previous owner is over";
            }
        }

        // An owner starts a new attempt only after it has given up the previous slot, which is
        // therefore free.
        self.grants.retain(|_, held| !is_of_claimant(&held.grant));
        let grant = Grant {
            slot: claim.slot,
            owner: claim.owner.clone(),
            instance: claim.instance,
            session: claim.session,
            attempt: claim.attempt,
            key,
            is_kept,
        };
        self.grants.insert(
            claim.slot,
            UncontestedGrant {
                grant,
                last_claim: now,
            },
        );
        (Decision::Granted, reason)
    }

    /// Removes the grant of exactly this claim; returns whether there was one.
    pub fn release(&mut self, owner: &str, instance: u64, key: PublicKey, claim: Claim) -> bool {
        let is_released = self.remove(|grant| {
            is_owner(grant, owner, instance, key)
                && grant.slot == claim.slot
                && grant.attempt == claim.attempt
        });
        if is_released {
            tracing::debug!(
                owner,
                slot = claim.slot,
                attempt = claim.attempt,
                reason = "by the owner",
                "released the grant of a subnet"
            );
        }
        is_released
    }

    /// Removes the grants of a permanently removed node, for sessions up to `session`; returns
    /// whether there were any.
    pub fn forget(&mut self, owner: &str, session: u64) -> bool {
        let is_released = self.remove(|grant| grant.owner == owner && grant.session <= session);
        if is_released {
            tracing::debug!(
                owner,
                reason = "the node was forgotten",
                "released the grant of a subnet"
            );
        }
        is_released
    }

    /// Moves the grant of a node to its new name; returns whether there was one.
    pub fn rename(&mut self, former: &str, name: &str, key: PublicKey) -> bool {
        let uncontested = self.grants.values_mut().map(|held| &mut held.grant);
        let mut grants = uncontested.chain(&mut self.contested);
        let Some(grant) = grants.find(|grant| grant.owner == former && grant.key == key) else {
            return false;
        };
        grant.owner = name.to_owned();
        true
    }

    /// Removes the matching grants; returns whether there were any.
    pub fn remove(&mut self, matches: impl Fn(&Grant) -> bool) -> bool {
        let before = self.grants().count();
        self.grants.retain(|_, held| !matches(&held.grant));
        self.contested.retain(|grant| !matches(grant));
        self.settle();
        self.grants().count() != before
    }

    /// Moves each grant that has no rival for its slot from `contested` to `grants`. Its quarantine
    /// still runs from `contested_since`, because no claim has confirmed it since.
    fn settle(&mut self) {
        let mut grants = std::mem::take(&mut self.contested);
        grants.sort_by_key(|grant| grant.slot);
        for of_slot in grants.chunk_by(|a, b| a.slot == b.slot) {
            if let [grant] = of_slot {
                let held = UncontestedGrant {
                    grant: grant.clone(),
                    last_claim: self.contested_since,
                };
                self.grants.insert(grant.slot, held);
            } else {
                self.contested.extend_from_slice(of_slot);
            }
        }
    }
}

/// Keeps each owner's newest grant, which inherits the promise from any older grant for the same
/// slot. Sessions are compared first: a later session with an earlier attempt means that the owner
/// was restored from a backup.
fn newest_of_each_owner(mut grants: Vec<Grant>) -> Vec<Grant> {
    grants.sort_by_key(|grant| {
        let newest_first = Reverse((grant.session, grant.attempt));
        (grant.owner.clone(), grant.instance, newest_first)
    });
    let mut newest: Vec<Grant> = Vec::new();
    for grant in grants {
        match newest.last_mut() {
            Some(newer) if is_owner(&grant, &newer.owner, newer.instance, newer.key) => {
                newer.is_kept |= grant.is_kept && grant.slot == newer.slot;
            }
            _ => newest.push(grant),
        }
    }
    newest
}

/// Whether a grant belongs to the node with this name, instance and key.
fn is_owner(grant: &Grant, name: &str, instance: u64, key: PublicKey) -> bool {
    grant.owner == name && grant.instance == instance && grant.key.admits(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::signature::PrivateKey;
    use crate::wire::Terms;

    const DAY: Duration = Duration::from_secs(86_400);

    fn claim(owner: &str, slot: u32, attempt: u64) -> ClaimRequest {
        ClaimRequest {
            owner: owner.into(),
            instance: 1,
            session: 1,
            slot,
            attempt,
            sent: 0,
            elector: ([10, 0, 0, 1], 1).into(),
            terms: Terms::default(),
        }
    }

    impl Elector {
        /// A claim or release with the key of its owner.
        fn claimed(&mut self, claim: &ClaimRequest, now: Duration) -> Decision {
            self.claim(claim, PublicKey::default(), now)
        }

        fn released(&mut self, owner: &str, instance: u64, slot: u32, attempt: u64) -> bool {
            self.release(
                owner,
                instance,
                PublicKey::default(),
                Claim { slot, attempt },
            )
        }
    }

    fn elector(claims: &[ClaimRequest]) -> Elector {
        let mut elector = Elector::new(Vec::new(), DAY, Duration::ZERO);
        for one in claims {
            assert_eq!(elector.claimed(one, Duration::ZERO), Decision::Granted);
        }
        elector
    }

    #[test]
    fn slot_has_one_owner_until_the_quarantine_is_over() {
        let mut elector = elector(&[claim("a", 1, 1)]);
        assert_eq!(elector.claimed(&claim("a", 1, 1), DAY), Decision::Confirmed);
        assert_eq!(
            elector.claimed(&claim("b", 1, 1), 2 * DAY),
            Decision::Denied
        );
        let stored: Vec<Grant> = elector.grants().cloned().collect();
        let over = 2 * DAY + Duration::from_micros(1);
        assert_eq!(elector.claimed(&claim("b", 1, 1), over), Decision::Granted);
        assert_eq!(elector.claimed(&claim("a", 1, 1), over), Decision::Denied);
        // The quarantine starts again after a restart.
        let mut restarted = Elector::new(stored, DAY, Duration::ZERO);
        assert_eq!(restarted.claimed(&claim("b", 1, 1), DAY), Decision::Denied);
    }

    #[test]
    fn kept_grant_expires_only_after_its_owner_has_waived_the_promise() {
        let mut elector = elector(&[claim("a", 1, 1)]);
        elector.keep(1);
        // A late copy of the first claim, and a restart of the owner.
        let mut own = claim("a", 1, 1);
        assert_eq!(elector.claimed(&own, DAY), Decision::Confirmed);
        own.session = 2;
        own.terms.keep = true;
        assert_eq!(elector.claimed(&own, DAY), Decision::Granted);
        let other = claim("b", 1, 1);
        assert_eq!(elector.claimed(&other, 999 * DAY), Decision::Denied);
        own.session = 3;
        own.terms.keep = false;
        assert_eq!(elector.claimed(&own, 999 * DAY), Decision::Granted);
        assert_eq!(elector.claimed(&other, 1001 * DAY), Decision::Granted);
    }

    #[test]
    fn owner_with_a_restored_backup_is_answered() {
        let mut elector = elector(&[claim("a", 2, 5), claim("b", 1, 1)]);
        let restored = ClaimRequest {
            session: 2,
            ..claim("a", 1, 4)
        };
        assert_eq!(elector.claimed(&restored, DAY), Decision::Denied);
    }

    #[test]
    fn late_and_repeated_messages_have_no_effect() {
        let mut elector = elector(&[claim("a", 1, 5)]);
        assert!(!elector.released("a", 1, 1, 4));
        assert!(!elector.released("b", 1, 1, 5));
        assert!(!elector.released("a", 2, 1, 5));
        assert_eq!(elector.claimed(&claim("a", 2, 4), DAY), Decision::Stale);
        assert_eq!(elector.claimed(&claim("a", 1, 4), DAY), Decision::Stale);
        let late = ClaimRequest {
            session: 0,
            ..claim("a", 1, 5)
        };
        assert_eq!(elector.claimed(&late, DAY), Decision::Stale);
        assert_eq!(elector.claimed(&claim("b", 1, 1), DAY), Decision::Denied);
        assert!(elector.released("a", 1, 1, 5));
        assert_eq!(elector.claimed(&claim("b", 1, 1), DAY), Decision::Granted);
    }

    #[test]
    fn newer_attempt_releases_the_older_slot() {
        let mut elector = elector(&[claim("a", 1, 1), claim("a", 2, 2)]);
        assert_eq!(elector.claimed(&claim("b", 1, 1), DAY), Decision::Granted);
        assert_eq!(elector.grants().count(), 2);
    }

    #[test]
    fn new_instance_of_the_same_name_is_another_owner() {
        let mut elector = elector(&[claim("a", 1, 9)]);
        let new = ClaimRequest {
            instance: 2,
            ..claim("a", 1, 1)
        };
        assert_eq!(elector.claimed(&new, DAY), Decision::Denied);
        assert_eq!(
            elector.claimed(&ClaimRequest { slot: 2, ..new }, DAY),
            Decision::Granted
        );
        assert_eq!(elector.grants().count(), 2);
    }

    #[test]
    fn contested_slot_is_granted_to_nobody() {
        let copies = [
            ("a", 1, 1),
            ("b", 1, 1),
            ("a", 1, 1),
            ("c", 1, 1),
            ("c", 2, 2),
        ];
        let copies = copies.map(|(owner, slot, attempt)| elector(&[claim(owner, slot, attempt)]));
        let copies: Vec<Grant> = copies.iter().flat_map(Elector::grants).cloned().collect();
        let contested = || Elector::new(copies.clone(), DAY, Duration::ZERO);
        let mut elector = contested();
        assert_eq!(elector.grants().count(), 3);
        assert_eq!(elector.claimed(&claim("a", 1, 1), DAY), Decision::Stale);
        assert_eq!(elector.claimed(&claim("b", 1, 1), DAY), Decision::Stale);
        assert_eq!(elector.claimed(&claim("d", 1, 1), DAY), Decision::Denied);
        assert_eq!(elector.claimed(&claim("b", 1, 2), DAY), Decision::Denied);
        assert_eq!(elector.claimed(&claim("a", 1, 1), DAY), Decision::Confirmed);
        let after_quarantine = contested().claimed(&claim("a", 1, 1), 2 * DAY);
        assert_eq!(after_quarantine, Decision::Granted);
    }

    #[test]
    fn forget_keeps_grants_of_later_sessions() {
        let mut elector = elector(&[
            claim("a", 1, 1),
            ClaimRequest {
                session: 7,
                ..claim("b", 2, 1)
            },
        ]);
        assert!(elector.forget("a", 1));
        assert!(!elector.forget("b", 6));
        assert!(elector.forget("b", 7));
    }

    #[test]
    fn copy_of_a_later_session_wins_with_an_earlier_attempt() {
        let restored = ClaimRequest {
            session: 2,
            ..claim("a", 2, 1)
        };
        let electors = [elector(&[claim("a", 1, 5)]), elector(&[restored])];
        let copies = electors.iter().flat_map(Elector::grants).cloned().collect();
        let mut successor = Elector::new(copies, DAY, Duration::ZERO);
        assert_eq!(successor.claimed(&claim("b", 2, 1), DAY), Decision::Denied);
    }

    #[test]
    fn grant_belongs_to_the_key_of_its_owner() {
        let [owner, other] = [1, 2].map(|n| PrivateKey::new([n; 32]).public());
        let mut elector = Elector::new(Vec::new(), DAY, Duration::ZERO);
        let wanted = claim("a", 1, 1);
        assert_eq!(elector.claim(&wanted, owner, DAY), Decision::Granted);
        assert_eq!(elector.claim(&wanted, other, DAY), Decision::Denied);
        let release = Claim {
            slot: 1,
            attempt: 1,
        };
        assert!(!elector.release("a", 1, other, release));
        assert_eq!(elector.claim(&wanted, owner, DAY), Decision::Confirmed);
    }
}
