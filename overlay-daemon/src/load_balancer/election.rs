//! Decides which node of a segment holds each address. A state machine without I/O, whose clock is the number of [ticks](TICK).
//!
//! ```text
//!         no heartbeat, then the back-off           nobody answers the probes
//! Idle ──────────────────────────────────▶ Bidding ──────────────────────────▶ Holding ──no longer eligible──▶ Leaving ──▶ Idle
//!   ◀──── a holder, or a better bidder ────  ▲ ▼                                  │
//!                                          Standby: the address is answered       └──a stronger holder──▶ Yielding ──▶ Idle
//! ```
//!
//! Only nodes with a claim send heartbeats, and a node decides only about itself, so no agreement on the members is needed. A silent holder may
//! be restarting its daemon, so its successor first probes the address, which the holder's kernel answers. Only a holder with a worse
//! [`Standing`] is preempted. Of two holders, the one with the higher term stays: the later one, unless it was cut off when it took the
//! address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use itertools::Itertools;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::holders::Holder;
use super::standing::{Handicap, Standing};

pub(super) const TICK: Duration = Duration::from_millis(100);
/// Ticks between heartbeats.
const BEAT: u64 = 2;
/// Ticks after which a claim that is not repeated has ended.
const SILENCE: u64 = 3 * BEAT;
/// The longest back-off in ticks. Each earlier tick is that of an eighth as many nodes, so only a few of a thousand bid.
const MAX_BACKOFF: u32 = 3;
/// Unanswered probes after which an address is taken.
const MISSES: u8 = 4;
/// Probed addresses in each tick. They occupy the neighbour table.
const MAX_PROBES: usize = 64;
/// Ticks for which a holder that is no longer eligible waits for a successor.
const HANDOVER: u64 = 15;
/// Ticks without a sign of a holder after which an address counts as unserved.
const PATIENCE: u64 = 30;
/// The ticks after a takeover or a conflict at which an address is announced, besides the multiples of [`ANNOUNCEMENT_PERIOD`].
const REPETITIONS: [u64; 5] = [2, 5, 10, 20, 50];
const ANNOUNCEMENT_PERIOD: u64 = 150;
/// Addresses have one of this many orders of the nodes, which limits the number of nodes that send heartbeats.
const ORDERS: u8 = 16;
/// The term of a node that reached nobody when it took the address.
const ISOLATED_TERM: u32 = 0;
/// The term of an address that an earlier daemon took.
const ADOPTED_TERM: u32 = 1;

/// What this node may do with an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// It must not hold it.
    Observer,
    /// It may keep it, but not take it.
    Keeper,
    Candidate,
}

/// The state of a node's claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    Bidding,
    Standby,
    Holding,
    Leaving,
    Yielding,
}

/// What a heartbeat says about one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    pub address: IpAddr,
    pub phase: Phase,
    pub term: u32,
}

/// The results of the probes of the previous tick.
#[derive(Debug, Default)]
pub(super) struct Answers {
    pub addresses: BTreeSet<IpAddr>,
    /// Whether a router or another node has answered, so that this node is not cut off.
    pub is_witnessed: bool,
}

/// What to send after a tick.
#[derive(Debug, Default)]
pub(super) struct Actions {
    pub heartbeat: Vec<Claim>,
    pub announcements: Vec<IpAddr>,
    pub probes: BTreeSet<IpAddr>,
    pub needs_witness: bool,
}

/// The view of one node.
#[derive(Debug)]
pub(super) struct Election {
    pub standing: Standing,
    node: String,
    now: u64,
    seats: BTreeMap<IpAddr, Seat>,
    last_claims: Vec<Claim>,
}

/// The election for one address. Times are ticks.
#[derive(Debug)]
struct Seat {
    role: Role,
    rank: u64,
    /// `None` while idle.
    phase: Option<Phase>,
    /// The start of the phase, or of the announcements.
    since: u64,
    term: u32,
    highest_term: u32,
    /// The last other node that held it.
    holder: Option<String>,
    /// The last sign of any holder, or the creation of the seat.
    seen: u64,
    is_ever_seen: bool,
    /// When the claims of others have ended.
    vacant_from: u64,
    /// Until when the holder asks for a successor.
    offered_until: u64,
    probe: Probe,
}

#[derive(Debug, Default)]
struct Probe {
    /// The address whose answer counts for this one in the next tick.
    target: Option<IpAddr>,
    /// When this address itself was probed.
    sent: u64,
    /// Whether that probe had no answer.
    has_failed: bool,
    misses: u8,
    is_witnessed: bool,
}

impl Election {
    pub fn new(node: &str) -> Self {
        Self {
            node: node.to_owned(),
            now: 0,
            standing: Standing::default(),
            seats: BTreeMap::new(),
            last_claims: Vec::new(),
        }
    }

    /// Sets the addresses. A new one that is in `inherited` is held at once, because the kernel already answers for it.
    pub fn configure(&mut self, roles: &BTreeMap<IpAddr, Role>, inherited: &BTreeSet<IpAddr>) {
        self.seats.retain(|address, _| roles.contains_key(address));
        for (address, role) in roles {
            let seat = self.seats.entry(*address).or_insert_with(|| Seat {
                role: *role,
                rank: rank(&self.node, *address),
                phase: inherited.contains(address).then_some(Phase::Holding),
                since: self.now + 1,
                term: ADOPTED_TERM,
                highest_term: ADOPTED_TERM,
                holder: None,
                seen: self.now,
                is_ever_seen: false,
                vacant_from: self.now + SILENCE,
                offered_until: 0,
                probe: Probe::default(),
            });
            seat.role = *role;
        }
    }

    /// Handles a claim in the heartbeat of another node.
    pub fn receive(&mut self, sender: &str, handicap: Handicap, mut claim: Claim) {
        if let Some(seat) = self.seats.get_mut(&claim.address) {
            // The successor gets a higher term, to which the holder yields.
            if claim.phase == Phase::Holding
                && handicap > self.standing.as_successor
                && !seat.is_answering()
            {
                claim.phase = Phase::Leaving;
            }
            seat.receive(sender, claim, self.now);
        }
    }

    pub fn tick(&mut self, answers: &Answers) -> Actions {
        self.now += 1;
        let now = self.now;
        let mut actions = Actions::default();
        let mut claims = Vec::new();
        for (address, seat) in &mut self.seats {
            seat.advance(*address, answers, now);
            claims.extend(seat.phase.map(|phase| Claim {
                address: *address,
                phase,
                term: seat.term,
            }));
            actions.needs_witness |= seat.phase == Some(Phase::Bidding);
            let age = now.saturating_sub(seat.since);
            if seat.phase == Some(Phase::Holding)
                && (age.is_multiple_of(ANNOUNCEMENT_PERIOD) || REPETITIONS.contains(&age))
            {
                actions.announcements.push(*address);
            }
        }
        if now.is_multiple_of(BEAT) || claims != self.last_claims {
            actions.heartbeat.clone_from(&claims);
        }
        self.last_claims = claims;
        actions.probes = self.choose_probes();
        actions
    }

    /// The addresses for which the kernel has to answer.
    pub fn held(&self) -> impl Iterator<Item = IpAddr> {
        self.seats
            .iter()
            .filter(|(_, seat)| seat.is_answering())
            .map(|(address, _)| *address)
    }

    /// The addresses that are answered without a heartbeat, and that this node would take otherwise.
    pub fn probed(&self) -> impl Iterator<Item = IpAddr> {
        self.seats
            .iter()
            .filter(|(_, seat)| seat.phase == Some(Phase::Standby))
            .map(|(address, _)| *address)
    }

    pub fn holders(&self) -> impl Iterator<Item = (IpAddr, Holder)> {
        self.seats.iter().map(|(address, seat)| {
            let holder = if seat.is_answering() {
                Holder::Node(self.node.clone())
            } else if self.now > seat.seen + PATIENCE {
                Holder::Nobody
            } else if seat.is_ever_seen {
                seat.holder.clone().map_or(Holder::Unknown, Holder::Node)
            } else {
                Holder::Pending
            };
            (*address, holder)
        })
    }

    /// The addresses of one holder are lost together, so one of them is probed for all, in turn.
    fn choose_probes(&mut self) -> BTreeSet<IpAddr> {
        let mut probes = BTreeSet::new();
        let mut by_holder = BTreeMap::new();
        let bids = self.seats.iter_mut().filter(|(_, seat)| seat.is_bidding());
        for (address, seat) in bids.sorted_by_key(|(_, seat)| seat.probe.sent) {
            let holder = seat.holder.as_ref().filter(|_| !seat.probe.has_failed);
            seat.probe.target = holder.and_then(|holder| by_holder.get(holder)).copied();
            if seat.probe.target.is_none() && probes.len() < MAX_PROBES {
                probes.insert(*address);
                by_holder.extend(holder.map(|holder| (holder.clone(), *address)));
                seat.probe.target = Some(*address);
                seat.probe.sent = self.now;
            }
        }
        probes
    }
}

impl Seat {
    fn receive(&mut self, sender: &str, claim: Claim, now: u64) {
        let sender_rank = || rank(sender, claim.address);
        match (claim.phase, self.phase) {
            // The other node has announced the address too, so the caches of the clients have to be corrected.
            (Phase::Leaving | Phase::Yielding, Some(Phase::Holding)) => self.since = now + 1,
            (Phase::Holding, Some(Phase::Holding))
                if (claim.term, sender_rank()) < (self.term, self.rank) =>
            {
                self.since = now + 1
            }
            (Phase::Holding, phase) => {
                match phase {
                    Some(Phase::Holding) => self.enter(Phase::Yielding, now),
                    Some(Phase::Yielding) => {}
                    _ => self.phase = None,
                }
                self.note_holder(sender, claim.term, now);
                self.vacant_from = now + SILENCE;
                self.offered_until = 0;
            }
            (Phase::Leaving, _) => {
                self.note_holder(sender, claim.term, now);
                if self.offered_until <= now {
                    self.vacant_from = now;
                }
                self.offered_until = now + SILENCE;
            }
            (Phase::Bidding | Phase::Standby, _) => {
                if claim.phase == Phase::Standby {
                    self.note_answer(now);
                }
                // The rank decides, not who is first, so that the addresses spread over the nodes.
                let is_better = sender_rank() > self.rank;
                if is_better && self.is_bidding() {
                    self.phase = None;
                }
                if is_better || claim.phase == Phase::Standby {
                    self.vacant_from = now + SILENCE;
                }
            }
            (Phase::Yielding, _) => {}
        }
    }

    fn advance(&mut self, address: IpAddr, answers: &Answers, now: u64) {
        let age = now.saturating_sub(self.since);
        match (self.phase, self.role) {
            (None, Role::Candidate) if now >= self.vacant_from + self.backoff() => {
                self.probe = Probe::default();
                self.enter(Phase::Bidding, now);
            }
            (Some(Phase::Bidding | Phase::Standby), Role::Candidate) => {
                self.bid(address, answers, now)
            }
            (Some(Phase::Bidding | Phase::Standby), _) => self.phase = None,
            (Some(Phase::Holding), Role::Observer) => self.enter(Phase::Leaving, now),
            (Some(Phase::Leaving), Role::Candidate) => self.enter(Phase::Holding, now),
            (Some(Phase::Leaving), _) if age > HANDOVER => self.phase = None,
            (Some(Phase::Yielding), _) if age > SILENCE => self.phase = None,
            _ => {}
        }
        if self.is_answering() {
            self.holder = None;
            self.is_ever_seen = false;
            self.seen = now;
        }
    }

    fn bid(&mut self, address: IpAddr, answers: &Answers, now: u64) {
        let is_offered = now < self.offered_until;
        self.probe.is_witnessed |= answers.is_witnessed || is_offered;
        let Some(target) = self.probe.target.take() else {
            return;
        };
        let is_answered = answers.addresses.contains(&target) && !is_offered;
        if target == address {
            self.probe.has_failed = !is_answered;
        }
        if is_answered {
            self.phase = Some(Phase::Standby);
            self.probe.misses = 0;
            self.probe.is_witnessed = false;
            self.note_answer(now);
            return;
        }
        self.phase = Some(Phase::Bidding);
        self.probe.misses += 1;
        if self.probe.misses >= MISSES {
            self.highest_term = self.highest_term.saturating_add(1);
            self.term = if self.probe.is_witnessed {
                self.highest_term
            } else {
                ISOLATED_TERM
            };
            self.enter(Phase::Holding, now);
        }
    }

    fn enter(&mut self, phase: Phase, now: u64) {
        self.phase = Some(phase);
        self.since = now;
    }

    fn note_holder(&mut self, node: &str, term: u32, now: u64) {
        if self.holder.as_deref() != Some(node) {
            self.holder = Some(node.to_owned());
        }
        self.highest_term = self.highest_term.max(term);
        self.note_answer(now);
    }

    fn note_answer(&mut self, now: u64) {
        self.seen = now;
        self.is_ever_seen = true;
    }

    fn backoff(&self) -> u64 {
        MAX_BACKOFF
            .saturating_sub(self.rank.leading_ones() / 3)
            .into()
    }

    fn is_bidding(&self) -> bool {
        matches!(self.phase, Some(Phase::Bidding | Phase::Standby))
    }

    fn is_answering(&self) -> bool {
        matches!(self.phase, Some(Phase::Holding | Phase::Leaving))
    }
}

/// The node with the highest rank is preferred for a vacant address.
fn rank(node: &str, address: IpAddr) -> u64 {
    let [.., last] = match address {
        IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
        IpAddr::V6(v6) => v6.octets(),
    };
    let digest = Sha256::new()
        .chain_update([last % ORDERS])
        .chain_update(node)
        .finalize();
    digest
        .iter()
        .take(8)
        .fold(0, |rank, byte| rank << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests;
