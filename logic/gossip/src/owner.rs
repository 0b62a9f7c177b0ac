//! The claim owner: obtains a slot from a majority of the electors, keeps it confirmed, and
//! determines how long its addresses may be assigned.
//!
//! ```text
//!                 pause is over: claim the next slot
//!     ┌────────┐ ──────────────────────────────────▶ ┌────────────┐ ──┐ no answer:
//! ──▶ │  Idle  │                                     │ Requesting │ ◀─┘ repeat the claim
//!     └────────┘ ◀────────────────────────────────── └────────────┘
//!       ▲  ▲  │   majority unreachable, or no majority     │
//!       │  └──┘   1–3 s after a denial: release the slot   │ majority granted the slot
//!       │  all slots owned: retry later (`Exhausted`)      ▼
//!       │                                            ┌────────────┐ ──┐ each interval:
//!       └──────── majority denied the slot ───────── │    Held    │ ◀─┘ confirm the claim
//!                                                    └────────────┘
//!                                                      ▲        │ last confirmation is older
//!                                    majority confirms │        ▼ than half the quarantine
//! ──▶ restart with a stored claim: `Held` or fenced  `Held`, fenced: no new addresses
//! ```
//! A held claim is *kept* once a majority has promised that its grant does not expire, and is then
//! never fenced. `docs/develop/gossip.md` shows why two owners never assign addresses of the same
//! slot.

mod answers;
pub mod slot_order;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use base::Backoff;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::claim::{Claim, ClaimState, FenceReason};
use crate::wire::{ClaimRequest, Message, Terms};
use answers::Answers;
use slot_order::SlotOrder;

/// Backoff between requests for a promise, capped by the confirmation interval. Without these
/// retries, one lost datagram would leave a new slot without a promise for a whole interval.
const PROMISE_PAUSES: Backoff = Backoff::new(Duration::from_millis(10), Duration::MAX);
/// How many times to request the slot that this host's existing pods use. One attempt isn't enough,
/// because a change of electors also ends an attempt.
const RESUME_ATTEMPTS: u32 = 3;
/// Backoff for repeating an unanswered slot request.
const REQUEST_PAUSES: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(8));
/// The longest time between two claims of a fenced slot.
const MAX_FENCED_PAUSE: Duration = Duration::from_secs(5);
/// The random pause between the start and the first request, in ms.
const START_PAUSE_MILLIS: Range<u64> = 200..400;
/// How long a request keeps waiting for a majority after the first denial, in ms (randomized).
const DENIAL_PATIENCE_MILLIS: Range<u64> = 1000..3000;
/// The random pause before the next request, in ms, if no elector has granted the last slot.
const SHORT_PAUSE_MILLIS: Range<u64> = 1..20;
/// The random pause before the next request, in ms, if another node may compete with this one.
const LONG_PAUSE_MILLIS: Range<u64> = 50..1000;

/// The owner's identity and the cluster's parameters.
#[derive(Clone, Debug)]
pub struct OwnerSettings {
    pub name: String,
    /// See [`crate::PersistentState::instance`].
    pub instance: u64,
    /// See [`crate::PersistentState::session`].
    pub session: u64,
    pub electors: Vec<SocketAddr>,
    pub slots: u32,
    /// How long electors reserve a slot after the owner's last claim.
    pub quarantine: Duration,
    /// See [`crate::Settings::keeps_slots`].
    pub keeps_slot: bool,
    /// See [`crate::PersistentState::former_slot`].
    pub former_slot: Option<u32>,
}

/// A claim restored from the previous process.
#[derive(Clone, Copy, Debug)]
pub struct StoredClaim {
    pub claim: Claim,
    /// Time since a majority confirmed it, or why that is unknown.
    pub age: Result<Duration, FenceReason>,
    /// Whether the electors' promise to keep it still applies.
    pub is_kept: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OwnerPhase {
    Idle {
        until: Duration,
        /// Whether all slots were owned by other nodes.
        exhausted: bool,
    },
    Requesting {
        claim: Claim,
        /// When to give up; set after the first denial.
        deadline: Option<Duration>,
    },
    Held(Claim),
}

/// Why a slot is not free. Slots are requested in this order, after the free ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SlotUse {
    /// The slot's owner is not alive, so the grant may have expired.
    Silent,
    /// The slot was taken away by the removal with this number. Its former owner may not know yet.
    TakenAway(u64),
    /// The slot's owner is alive. Such a slot is never requested.
    Alive,
}

/// The slots that are not free according to the records and the removals.
pub type OwnedSlots = BTreeMap<u32, SlotUse>;

/// Messages with their destinations.
pub type ElectorMessages = Vec<(SocketAddr, Message)>;

/// This node's claim of a slot.
#[derive(Debug)]
pub struct Owner {
    settings: OwnerSettings,
    rng: SmallRng,
    last_attempt: u64,
    phase: OwnerPhase,
    answers: Answers,
    /// When the stored confirmation expires.
    stored_until: Option<Duration>,
    /// Time of the stored confirmation, in µs relative to the start of this process (negative:
    /// before it).
    stored_at: Option<i64>,
    /// Whether a majority has promised that the grant does not expire.
    is_kept: bool,
    /// When this process obtained the slot. Only later claims request a promise.
    held_since: Option<Duration>,
    promise_pauses: Backoff,
    fence_reason: FenceReason,
    fenced_since: Option<Duration>,
    /// Position of the next slot to request in the [`SlotOrder`]. Positions past its end index the
    /// slots that aren't free.
    position: u32,
    /// Number of attempts that were given up since a slot was last held.
    tried: u32,
    next_request: Duration,
    request_pauses: Backoff,
    /// [`Owner::confirmed_at`] when the state was last stored.
    last_stored: Option<i64>,
    needs_store: bool,
    /// When this process learned the current list of electors.
    electors_since: Duration,
}

impl Owner {
    /// Starts with the claim of the previous process, if there is one.
    pub fn new(
        settings: OwnerSettings,
        last_attempt: u64,
        stored: Option<StoredClaim>,
        seed: u64,
        now: Duration,
    ) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let until = now + Duration::from_millis(rng.random_range(START_PAUSE_MILLIS));
        let mut owner = Self {
            rng,
            last_attempt,
            phase: OwnerPhase::Idle {
                until,
                exhausted: false,
            },
            answers: Answers::default(),
            stored_until: None,
            stored_at: None,
            is_kept: false,
            held_since: None,
            promise_pauses: PROMISE_PAUSES,
            fence_reason: FenceReason::NoMajority,
            fenced_since: None,
            position: 0,
            tried: 0,
            next_request: now,
            request_pauses: REQUEST_PAUSES,
            last_stored: None,
            needs_store: false,
            electors_since: Duration::ZERO,
            settings,
        };
        // A slot that the cluster CIDR no longer has is dropped.
        if let Some(stored) = stored.filter(|stored| stored.claim.slot < owner.settings.slots) {
            owner.restore(stored, now);
        }
        owner
    }

    /// Restores the previous process's claim. Unless the claim is kept, it starts out fenced if its
    /// confirmation is too old or of unknown age.
    fn restore(&mut self, stored: StoredClaim, now: Duration) {
        self.phase = OwnerPhase::Held(stored.claim);
        self.is_kept = stored.is_kept && self.settings.keeps_slot;
        // Half of the usual validity: the age is measured with the wall clock, which may have been
        // set back.
        let validity = self.settings.quarantine / 4;
        match stored.age {
            Ok(age) if age <= validity => {
                self.stored_until = Some(now + validity - age);
                self.stored_at = Some(micros(now) - micros(age));
                self.last_stored = self.stored_at;
            }
            Ok(_) => self.fence_reason = FenceReason::Restarted,
            Err(reason) => self.fence_reason = reason,
        }
        self.update_fence(now);
    }

    /// The held claim, to be stored.
    pub fn claim(&self) -> Option<Claim> {
        match self.phase {
            OwnerPhase::Held(claim) => Some(claim),
            _ => None,
        }
    }

    /// Whether the held claim needs no further confirmation.
    pub fn is_kept(&self) -> bool {
        self.is_kept
    }

    /// The slot to request first, to be stored.
    pub fn former_slot(&self) -> Option<u32> {
        self.settings.former_slot
    }

    /// The number of the last attempt, to be stored.
    pub fn last_attempt(&self) -> u64 {
        self.last_attempt
    }

    /// When a majority last confirmed the claim, in µs relative to the start of this process
    /// (negative: before it).
    pub fn confirmed_at(&self) -> Option<i64> {
        self.majority_at().map(micros).max(self.stored_at)
    }

    /// Whether the state must be stored; resets the flag.
    pub fn take_needs_store(&mut self) -> bool {
        std::mem::take(&mut self.needs_store)
    }

    /// Whether new pods may get addresses of the slot.
    pub fn may_assign_addresses(&self, now: Duration) -> bool {
        matches!(self.phase, OwnerPhase::Held(_))
            && (self.is_kept || self.usable_until().is_some_and(|until| now <= until))
    }

    /// Whether no majority has answered the last three claims of the held slot. The limit is four
    /// intervals, which leaves room for the jitter of three.
    pub fn is_confirmation_overdue(&self, now: Duration) -> bool {
        let silence = now.saturating_sub(self.majority_at().unwrap_or(self.electors_since));
        self.claim().is_some() && silence > 4 * self.confirmation_interval()
    }

    /// The state for display.
    pub fn state(&self, now: Duration) -> ClaimState {
        match self.phase {
            OwnerPhase::Held(Claim { slot, .. }) if self.may_assign_addresses(now) => {
                ClaimState::Held { slot }
            }
            OwnerPhase::Held(Claim { slot, .. }) => ClaimState::Fenced {
                slot,
                since: self.fenced_since.unwrap_or(now),
                reason: self.fence_reason,
            },
            OwnerPhase::Idle {
                exhausted: true, ..
            } => ClaimState::Exhausted,
            OwnerPhase::Idle { .. } => ClaimState::Searching {
                slot: None,
                tried: self.tried,
            },
            OwnerPhase::Requesting { claim, .. } => ClaimState::Searching {
                slot: Some(claim.slot),
                tried: self.tried,
            },
        }
    }

    pub fn next_tick(&self) -> Duration {
        match self.phase {
            OwnerPhase::Idle { until, .. } => until,
            OwnerPhase::Requesting {
                deadline: Some(deadline),
                ..
            } => deadline.min(self.next_request),
            OwnerPhase::Requesting { .. } => self.next_request,
            // A claim that can expire also needs a tick just after it does, to be fenced.
            OwnerPhase::Held(_) => match (self.fenced_since, self.usable_until()) {
                (None, Some(until)) if !self.is_kept => {
                    self.next_request.min(until + Duration::from_micros(1))
                }
                _ => self.next_request,
            },
        }
    }

    /// Performs the transitions that are due at `now`, and returns the messages to send. `owned` is
    /// only called when a slot has to be chosen.
    pub fn tick(&mut self, owned: impl Fn() -> OwnedSlots, now: Duration) -> ElectorMessages {
        match self.phase {
            OwnerPhase::Idle { until, .. } if until <= now => self.request_next_slot(&owned(), now),
            OwnerPhase::Requesting {
                claim,
                deadline: Some(deadline),
            } if deadline <= now => self.give_up(claim, "no majority in time", now),
            OwnerPhase::Requesting { claim, .. } if self.next_request <= now => {
                let pause = self.request_pauses.advance();
                self.next_request = now + self.add_jitter(pause);
                self.requests(claim, now)
            }
            OwnerPhase::Held(claim) => {
                self.update_fence(now);
                if self.next_request > now {
                    return ElectorMessages::new();
                }
                self.promise_pauses.advance();
                let pause = self.confirmation_pause();
                self.next_request = now + self.add_jitter(pause);
                self.requests(claim, now)
            }
            _ => ElectorMessages::new(),
        }
    }

    /// Processes an answer from the elector named `elector`. `of` is the claim as echoed by the
    /// elector, including the elector's address and, in `terms.keep`, its promise. Answers to
    /// anything but the current attempt are ignored.
    pub fn handle_answer(
        &mut self,
        elector: &str,
        of: &ClaimRequest,
        granted: bool,
        now: Duration,
    ) -> ElectorMessages {
        let (OwnerPhase::Requesting { claim, .. } | OwnerPhase::Held(claim)) = self.phase else {
            return ElectorMessages::new();
        };
        let sent = Duration::from_micros(of.sent);
        let own = &self.settings;
        let is_own =
            of.owner == own.name && of.instance == own.instance && of.session == own.session;
        let is_current = of.slot == claim.slot && of.attempt == claim.attempt && sent <= now;
        if !is_own || !is_current || !own.electors.contains(&of.elector) {
            return ElectorMessages::new();
        }
        self.answers.insert(of.elector, elector, sent, granted);
        if of.terms.keep {
            self.answers.mark_promise(of.elector, sent);
        }
        self.evaluate_answers(now)
    }

    /// Replaces the addresses of the electors. The electors themselves are the same: `Answers`
    /// identifies them by node name.
    pub fn set_electors(&mut self, electors: Vec<SocketAddr>) {
        self.answers.retain(&electors);
        self.settings.electors = electors;
    }

    /// Switches to the next list of electors. An existing confirmation stays valid, because the new
    /// electors copy the grants; all other answers are discarded. If this abandons a pending
    /// request, returns the release messages. For a held slot, the caller repeats the claim once
    /// the new electors have the grants.
    pub fn change_electors(&mut self, electors: Vec<SocketAddr>, now: Duration) -> ElectorMessages {
        if self.claim().is_some() {
            self.stored_at = self.confirmed_at();
            self.stored_until = self.usable_until();
        }
        self.settings.electors = electors;
        self.electors_since = now;
        self.answers.clear();
        // A copied grant for this attempt could conflict with the slot owner's grant.
        self.withdraw_request("the electors changed", now)
    }

    /// Abandons a pending request, and returns the release messages. A held slot is kept.
    pub fn withdraw_request(&mut self, reason: &str, now: Duration) -> ElectorMessages {
        match self.phase {
            OwnerPhase::Requesting { claim, .. } => self.give_up(claim, reason, now),
            _ => ElectorMessages::new(),
        }
    }

    /// Sends the claim with the next tick.
    pub fn repeat_claim(&mut self, now: Duration) {
        self.next_request = now;
    }

    /// Cuts short the wait that follows finding all slots owned, because one may have become free.
    pub fn search_again(&mut self, now: Duration) {
        if let OwnerPhase::Idle {
            until,
            exhausted: true,
        } = &mut self.phase
        {
            // Wait up to a second, so that the electors also learn about the free slot.
            *until = (*until).min(now + Duration::from_secs(1));
        }
    }

    /// Starts a new session after the cluster has forgotten this node. The electors may have
    /// granted the slot to another node, so a majority must confirm the claim.
    pub fn start_session(&mut self, session: u64, now: Duration) {
        self.settings.session = session;
        self.distrust(FenceReason::Forgotten, now);
    }

    /// Drops all confirmations of the claim, and requests new ones.
    pub fn distrust(&mut self, reason: FenceReason, now: Duration) {
        self.drop_confirmations();
        self.promise_pauses.reset();
        self.fence_reason = reason;
        self.needs_store = true;
        self.next_request = now;
        if self.claim().is_some() {
            self.update_fence(now);
        }
    }

    /// Forgets all answers, the stored confirmation, and the promise to keep the slot.
    fn drop_confirmations(&mut self) {
        self.answers.clear();
        self.stored_at = None;
        self.stored_until = None;
        self.last_stored = None;
        self.is_kept = false;
    }

    /// Performs the transition that the answers so far call for. Returns the releases if the
    /// requested slot is given up.
    fn evaluate_answers(&mut self, now: Duration) -> ElectorMessages {
        let electors = self.settings.electors.len();
        let denials = self.answers.denials();
        let is_majority_impossible = denials > electors.saturating_sub(self.majority());
        // Ignore answers to a claim sent so long ago that the slot would be fenced immediately.
        let is_confirmed = self
            .majority_at()
            .is_some_and(|at| now <= at + self.settings.quarantine / 2);
        match self.phase {
            OwnerPhase::Requesting { claim, .. } if is_confirmed => self.hold(claim, now),
            OwnerPhase::Requesting { claim, .. } if is_majority_impossible => {
                return self.give_up(claim, "denied by the electors", now);
            }
            OwnerPhase::Requesting {
                claim,
                deadline: None,
            } if denials > 0 => {
                let deadline = Some(now + self.draw_pause(DENIAL_PATIENCE_MILLIS));
                self.phase = OwnerPhase::Requesting { claim, deadline };
            }
            OwnerPhase::Held(_) if is_majority_impossible => {
                self.lose("denied by a majority of the electors", now);
            }
            OwnerPhase::Held(_) => {
                self.update_promise();
                self.update_fence(now);
                self.store_confirmation();
            }
            _ => {}
        }
        ElectorMessages::new()
    }

    /// Takes a slot that a majority has granted.
    fn hold(&mut self, claim: Claim, now: Duration) {
        tracing::debug!(
            slot = claim.slot,
            attempt = claim.attempt,
            "the electors granted this node's claim"
        );
        self.phase = OwnerPhase::Held(claim);
        self.tried = 0;
        self.position = 0;
        self.fenced_since = None;
        self.needs_store = true;
        self.last_stored = self.confirmed_at();
        self.settings.former_slot = None;
        self.held_since = Some(now);
        self.promise_pauses.reset();
        self.next_request = now + self.add_jitter(self.confirmation_pause());
    }

    /// Updates `is_kept`. A claim becomes kept once a majority has promised. It stops being kept as
    /// soon as one elector grants it without a promise, since that elector is configured to let
    /// grants expire. Answers to claims sent before `held_since` are ignored, because those claims
    /// didn't request a promise.
    fn update_promise(&mut self) {
        let is_promised = self.is_kept || self.answers.promises() >= self.majority();
        let is_kept = is_promised && !self.answers.lacks_promise(self.held_since);
        self.needs_store |= is_kept != self.is_kept;
        self.is_kept = is_kept;
    }

    /// Whether this node holds a slot and wants it kept, but lacks a majority's promise.
    fn lacks_promise(&self) -> bool {
        self.settings.keeps_slot && self.claim().is_some() && !self.is_kept
    }

    /// Schedules a write of the last confirmation, if it is at least a fiftieth of the quarantine
    /// newer than the stored one.
    fn store_confirmation(&mut self) {
        let interval = micros(self.settings.quarantine / 50);
        if let Some(at) = self.confirmed_at()
            && self.last_stored.is_none_or(|last| at - last >= interval)
        {
            self.last_stored = Some(at);
            self.needs_store = true;
        }
    }

    /// Starts a new attempt with the next slot. If none is left, pauses and then starts over.
    fn request_next_slot(&mut self, owned: &OwnedSlots, now: Duration) -> ElectorMessages {
        let next = self.take_next_slot(owned);
        let Some(slot) = next else {
            tracing::debug!(slots = self.settings.slots, "all slots are owned");
            self.position = 0;
            let until = now + self.add_jitter(self.confirmation_interval());
            self.phase = OwnerPhase::Idle {
                until,
                exhausted: true,
            };
            return ElectorMessages::new();
        };
        // Saturates only after a damaged state file.
        self.last_attempt = self.last_attempt.saturating_add(1);
        self.needs_store = true;
        self.answers.clear();
        let claim = Claim {
            slot,
            attempt: self.last_attempt,
        };
        tracing::debug!(
            slot,
            attempt = claim.attempt,
            "requested a subnet from the electors"
        );
        self.phase = OwnerPhase::Requesting {
            claim,
            deadline: None,
        };
        self.request_pauses.reset();
        let pause = self.request_pauses.advance();
        self.next_request = now + self.add_jitter(pause);
        self.requests(claim, now)
    }

    /// Abandons a request that didn't get a majority, and returns a release message for each
    /// elector.
    fn give_up(&mut self, claim: Claim, reason: &str, now: Duration) -> ElectorMessages {
        let Claim { slot, attempt } = claim;
        tracing::debug!(slot, attempt, reason, "released this node's claim");
        // If some elector granted the slot, another node may compete for it: a longer random pause
        // avoids a tie.
        let pause = if self.answers.any_granted() {
            self.draw_pause(LONG_PAUSE_MILLIS)
        } else {
            self.draw_pause(SHORT_PAUSE_MILLIS)
        };
        self.phase = OwnerPhase::Idle {
            until: now + pause,
            exhausted: false,
        };
        self.tried += 1;
        let release = Message::Release {
            instance: self.settings.instance,
            slot,
            attempt,
        };
        self.settings
            .electors
            .iter()
            .map(|elector| (*elector, release.clone()))
            .collect()
    }

    /// Gives up the held slot without a message.
    pub fn lose(&mut self, reason: &str, now: Duration) {
        tracing::debug!(
            slot = self.claim().map(|claim| claim.slot),
            reason,
            "lost this node's claim"
        );
        self.drop_confirmations();
        self.fenced_since = None;
        self.fence_reason = FenceReason::NoMajority;
        self.position = 0;
        self.tried = 0;
        self.needs_store = true;
        let until = now + self.draw_pause(LONG_PAUSE_MILLIS);
        self.phase = OwnerPhase::Idle {
            until,
            exhausted: false,
        };
    }

    /// Builds a claim message for each elector.
    fn requests(&self, claim: Claim, now: Duration) -> ElectorMessages {
        let request = |elector: &SocketAddr| ClaimRequest {
            owner: self.settings.name.clone(),
            instance: self.settings.instance,
            session: self.settings.session,
            slot: claim.slot,
            attempt: claim.attempt,
            sent: now.as_micros() as u64,
            elector: *elector,
            terms: Terms {
                // Only ask once the slot is held. Otherwise a minority could keep the slot forever
                // after a failed request.
                keep: self.settings.keeps_slot && self.claim().is_some(),
                resume: self.settings.former_slot == Some(claim.slot),
            },
        };
        self.settings
            .electors
            .iter()
            .map(|elector| (*elector, Message::Claim(request(elector))))
            .collect()
    }

    /// Advances to the next slot to request: first this host's former slot, then the free slots in
    /// this node's order, then the rest by [`SlotUse`]. Returns `None` once all have been tried.
    fn take_next_slot(&mut self, owned: &OwnedSlots) -> Option<u32> {
        let slots = self.settings.slots;
        let is_candidate = |slot: &u32| *slot < slots && owned.get(slot) != Some(&SlotUse::Alive);
        if self.tried < RESUME_ATTEMPTS
            && let Some(former) = self.settings.former_slot.filter(is_candidate)
        {
            return Some(former);
        }
        let order = SlotOrder::new(&self.settings.name, slots.into())?;
        while self.position < slots {
            let slot = order.slot(self.position.into());
            self.position += 1;
            if !owned.contains_key(&slot) {
                return Some(slot);
            }
        }
        // Positions from `slots` upwards index the slots that aren't free.
        let mut others: Vec<u32> = owned.keys().copied().filter(is_candidate).collect();
        others.sort_by_key(|slot| owned.get(slot));
        let slot = others.get((self.position - slots) as usize)?;
        self.position += 1;
        Some(*slot)
    }

    fn majority(&self) -> usize {
        self.settings.electors.len() / 2 + 1
    }

    /// The latest time at which a majority of the electors is known to have reserved the slot.
    fn majority_at(&self) -> Option<Duration> {
        self.answers.confirmed_by(self.majority())
    }

    /// When the claim will be fenced, unless it is kept: half the quarantine after the last
    /// confirmation or when the stored confirmation expires, whichever is later.
    fn usable_until(&self) -> Option<Duration> {
        self.majority_at()
            .map(|at| at + self.settings.quarantine / 2)
            .max(self.stored_until)
    }

    /// Sets `fenced_since` when the held claim becomes fenced, and clears it when the fence lifts.
    fn update_fence(&mut self, now: Duration) {
        if self.may_assign_addresses(now) {
            self.fenced_since = None;
            self.fence_reason = FenceReason::NoMajority;
        } else if self.fenced_since.is_none() {
            tracing::debug!(reason = %self.fence_reason, "stopped assigning addresses from this node's subnet");
            self.fenced_since = Some(now);
        }
    }

    /// The time until the next claim of the held slot.
    fn confirmation_pause(&self) -> Duration {
        let mut pause = self.confirmation_interval();
        if self.fenced_since.is_some() {
            pause = pause.min(MAX_FENCED_PAUSE);
        }
        if self.lacks_promise() {
            pause = pause.min(self.promise_pauses.peek());
        }
        pause
    }

    /// The usual time between two claims of the held slot: 1/60 of the quarantine, clamped to
    /// between a second and a minute.
    fn confirmation_interval(&self) -> Duration {
        (self.settings.quarantine / 60).clamp(Duration::from_secs(1), Duration::from_secs(60))
    }

    fn draw_pause(&mut self, millis: Range<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(millis))
    }

    /// Varies a pause by 20 %, so that nodes that started together do not stay synchronized.
    fn add_jitter(&mut self, pause: Duration) -> Duration {
        pause.mul_f64(self.rng.random_range(0.8..1.2))
    }
}

/// A duration as a signed number of µs. Saturates after 292,000 years.
fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
