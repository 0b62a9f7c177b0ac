//! Decides which node on a segment holds each address. This is a state machine without I/O that
//! measures time in [ticks](TICK).
//!
//! ```text
//! Idle ◀──▶ Bidding ──▶ Holding ──▶ Leaving ──▶ Idle
//!             ▲ ▼          └──────▶ Yielding ─▶ Idle
//!           Standby
//! ```
//!
//! - Idle to Bidding: no heartbeat arrives, and the backoff expires. A holder or a better bidder
//!   ends the bid.
//! - Bidding to Standby: some host answers for the address.
//! - Bidding to Holding: nobody answers the probes.
//! - Holding to Leaving: the node is no longer eligible.
//! - Holding to Yielding: there is a stronger holder.
//!
//! Only nodes with a claim send heartbeats, and each node decides only for itself, so the nodes
//! need not agree on membership. A silent holder may just be restarting its daemon, in which case
//! its kernel still answers, so a successor probes the address first. A holder is only preempted if
//! its [`Suitability`] is lower. If there are two holders, the one with the higher term stays. That
//! is the more recent one, unless it was cut off when it took the address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use itertools::Itertools;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::holders::Holder;
use super::suitability::{Handicap, Suitability};

pub(super) const TICK: Duration = Duration::from_millis(100);
/// Ticks between heartbeats.
const BEAT: u64 = 2;
/// Ticks after which a claim expires unless it is repeated.
const SILENCE: u64 = 3 * BEAT;
/// The longest backoff in ticks. Each shorter backoff applies to an eighth as many nodes, so only a
/// few nodes in a thousand bid.
const MAX_BACKOFF: u32 = 3;
/// How many leading one bits in a rank shorten the backoff by a tick. One rank in eight begins with
/// three ones.
const RANK_BITS_PER_TICK: u32 = 3;
/// The number of unanswered probes after which a bidder takes the address.
const MISSES: u8 = 4;
/// The most addresses that are probed in one tick. Probes occupy the neighbour table.
const MAX_PROBES: usize = 64;
/// Ticks for which a holder that is no longer eligible waits for a successor.
const HANDOVER: u64 = 15;
/// Ticks without a sign of a holder after which an address counts as unserved.
const PATIENCE: u64 = 30;
/// An address is announced this many ticks after a takeover or conflict, as well as at multiples of
/// [`ANNOUNCEMENT_PERIOD`].
const REPETITIONS: [u64; 5] = [2, 5, 10, 20, 50];
const ANNOUNCEMENT_PERIOD: u64 = 150;
/// The number of distinct node rankings that addresses are spread over. This limits how many nodes
/// send heartbeats.
const ORDERS: u8 = 16;
/// The term used by a node that could reach nobody when it took the address.
const ISOLATED_TERM: u32 = 0;
/// The term for an address inherited from a previous daemon.
const ADOPTED_TERM: u32 = 1;

/// What this node may do with an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The node must not hold the address.
    Observer,
    /// The node may keep the address, but not take it.
    Keeper,
    /// The node may take the address.
    Candidate,
}

/// The state of a node's claim. Heartbeats carry the variant's index, so the order is part of the
/// wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    /// The node probes the address, and takes it if nobody answers.
    Bidding,
    /// The node would take the address, but some host answers its probes.
    Standby,
    /// The node answers for the address.
    Holding,
    /// The node still answers, and asks for a successor.
    Leaving,
    /// The node has given way to another holder, which has to announce the address again.
    Yielding,
}

/// What a heartbeat says about one address. The field order is part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AddressClaim {
    pub address: IpAddr,
    pub phase: Phase,
    pub term: u32,
}

/// The results of the previous tick's probes.
#[derive(Debug, Default)]
pub(super) struct ProbeResults {
    /// The probed addresses for which a host has answered.
    pub addresses: BTreeSet<IpAddr>,
    /// Whether a router or another node answered, which shows that this node is not cut off.
    pub is_witnessed: bool,
}

/// What to send after a tick.
#[derive(Debug, Default)]
pub(super) struct Actions {
    pub heartbeat: Vec<AddressClaim>,
    pub announcements: Vec<IpAddr>,
    pub probes: BTreeSet<IpAddr>,
    /// Whether routers and other nodes have to be probed too, to learn if this node is cut off.
    pub needs_witness: bool,
}

/// One node's view of a segment's elections.
#[derive(Debug)]
pub(super) struct Election {
    pub suitability: Suitability,
    node: String,
    /// The number of ticks so far.
    now: u64,
    candidacies: BTreeMap<IpAddr, Candidacy>,
    /// The previous tick's claims, kept so that a change can be sent immediately.
    last_claims: Vec<AddressClaim>,
}

/// The election for one address. Times are ticks.
#[derive(Debug)]
struct Candidacy {
    role: Role,
    /// The [`rank`] of this node for the address.
    rank: u64,
    /// `None` while idle.
    phase: Option<Phase>,
    /// When the phase began, or when the announcements last restarted.
    since: u64,
    /// The term of this node's claim.
    term: u32,
    /// The highest term of any holder so far.
    highest_term: u32,
    /// The last other node that held the address.
    holder: Option<String>,
    /// When we last saw a sign of any holder; initially, when the candidacy was created.
    seen: u64,
    /// Whether `seen` refers to a sign of another holder.
    is_ever_seen: bool,
    /// When other nodes' claims expire.
    vacant_from: u64,
    /// When the holder's request for a successor expires.
    offered_until: u64,
    probe: BidProbe,
}

#[derive(Debug, Default)]
struct BidProbe {
    /// The probed address whose result applies to this address in the next tick.
    target: Option<IpAddr>,
    /// When this address itself was last probed.
    sent: u64,
    /// Whether that probe went unanswered.
    has_failed: bool,
    /// The number of consecutive unanswered probes.
    misses: u8,
    /// Whether another host was reached during these misses.
    is_witnessed: bool,
}

impl Election {
    pub fn new(node: &str) -> Self {
        Self {
            node: node.to_owned(),
            now: 0,
            suitability: Suitability::default(),
            candidacies: BTreeMap::new(),
            last_claims: Vec::new(),
        }
    }

    /// Sets the addresses and this node's role for each. A new address that is in `inherited` is
    /// held immediately, because the kernel already answers for it.
    pub fn configure(&mut self, roles: &BTreeMap<IpAddr, Role>, inherited: &BTreeSet<IpAddr>) {
        self.candidacies
            .retain(|address, _| roles.contains_key(address));
        for (address, role) in roles {
            let candidacy = self
                .candidacies
                .entry(*address)
                .or_insert_with(|| Candidacy {
                    role: *role,
                    rank: rank(&self.node, *address),
                    phase: inherited.contains(address).then_some(Phase::Holding),
                    // Gives an inherited address an age of 0 in the next tick, so that it is
                    // announced then.
                    since: self.now + 1,
                    term: ADOPTED_TERM,
                    highest_term: ADOPTED_TERM,
                    holder: None,
                    seen: self.now,
                    is_ever_seen: false,
                    // Give an existing holder time to be heard before this node bids.
                    vacant_from: self.now + SILENCE,
                    offered_until: 0,
                    probe: BidProbe::default(),
                });
            candidacy.role = *role;
        }
    }

    /// Handles a claim from another node's heartbeat.
    pub fn receive(&mut self, sender: &str, handicap: Handicap, mut claim: AddressClaim) {
        let Some(candidacy) = self.candidacies.get_mut(&claim.address) else {
            return;
        };
        // Treat a less suitable holder as leaving. Its successor will get a higher term, which
        // makes the holder yield.
        let is_less_suited = handicap > self.suitability.as_successor;
        if claim.phase == Phase::Holding && is_less_suited && !candidacy.is_answering() {
            claim.phase = Phase::Leaving;
        }
        candidacy.receive(sender, claim, self.now);
    }

    /// Advances the clock and all candidacies by one tick, and returns what has to be sent.
    pub fn tick(&mut self, answers: &ProbeResults) -> Actions {
        self.now += 1;
        let now = self.now;
        let mut actions = Actions::default();
        let mut claims = Vec::new();
        for (&address, candidacy) in &mut self.candidacies {
            candidacy.advance(address, answers, now);
            let Some(phase) = candidacy.phase else {
                continue;
            };
            claims.push(AddressClaim {
                address,
                phase,
                term: candidacy.term,
            });
            if phase == Phase::Bidding {
                actions.needs_witness = true;
            }
            let age = now.saturating_sub(candidacy.since);
            let is_due = age.is_multiple_of(ANNOUNCEMENT_PERIOD) || REPETITIONS.contains(&age);
            if phase == Phase::Holding && is_due {
                actions.announcements.push(address);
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
        self.candidacies
            .iter()
            .filter(|(_, candidacy)| candidacy.is_answering())
            .map(|(address, _)| *address)
    }

    /// The addresses that this node would take if some host were not answering for them without
    /// sending heartbeats.
    pub fn probed(&self) -> impl Iterator<Item = IpAddr> {
        self.candidacies
            .iter()
            .filter(|(_, candidacy)| candidacy.phase == Some(Phase::Standby))
            .map(|(address, _)| *address)
    }

    /// Who holds each address, as far as this node can tell.
    pub fn holders(&self) -> impl Iterator<Item = (IpAddr, Holder)> {
        self.candidacies.iter().map(|(address, candidacy)| {
            let holder = if candidacy.is_answering() {
                Holder::Node(self.node.clone())
            } else if self.now > candidacy.seen + PATIENCE {
                Holder::Nobody
            } else if candidacy.is_ever_seen {
                candidacy
                    .holder
                    .clone()
                    .map_or(Holder::Unknown, Holder::Node)
            } else {
                Holder::Pending
            };
            (*address, holder)
        })
    }

    /// Chooses the addresses to probe in this tick, and tells each bidding candidacy which probe
    /// applies to it. A holder loses all its addresses together, so they share one probe and take
    /// turns being its target.
    fn choose_probes(&mut self) -> BTreeSet<IpAddr> {
        let mut probes = BTreeSet::new();
        let mut probe_by_holder: BTreeMap<String, IpAddr> = BTreeMap::new();
        let bids = self
            .candidacies
            .iter_mut()
            .filter(|(_, candidacy)| candidacy.is_bidding());
        // The address that has waited longest for a probe of its own comes first.
        for (&address, candidacy) in bids.sorted_by_key(|(_, candidacy)| candidacy.probe.sent) {
            // If an address's own probe failed, it may be the only one lost, so it doesn't share a
            // probe.
            let holder = if candidacy.probe.has_failed {
                None
            } else {
                candidacy.holder.as_ref()
            };
            candidacy.probe.target = holder
                .and_then(|holder| probe_by_holder.get(holder))
                .copied();
            if candidacy.probe.target.is_some() || probes.len() >= MAX_PROBES {
                continue;
            }
            probes.insert(address);
            if let Some(holder) = holder {
                probe_by_holder.insert(holder.clone(), address);
            }
            candidacy.probe.target = Some(address);
            candidacy.probe.sent = self.now;
        }
        probes
    }
}

impl Candidacy {
    /// Handles another node's claim for this address.
    fn receive(&mut self, sender: &str, claim: AddressClaim, now: u64) {
        if self.phase == Some(Phase::Holding) && self.prevails_over(sender, claim) {
            // The other node has announced the address too. Restart our announcements in the next
            // tick to correct the clients' caches.
            self.since = now + 1;
            return;
        }
        match claim.phase {
            Phase::Holding => self.give_way(sender, claim.term, now),
            Phase::Leaving => self.receive_offer(sender, claim.term, now),
            Phase::Bidding | Phase::Standby => self.receive_bid(sender, claim, now),
            Phase::Yielding => {}
        }
    }

    /// Assuming that this node holds the address, whether `claim` comes from a former or weaker
    /// holder.
    fn prevails_over(&self, sender: &str, claim: AddressClaim) -> bool {
        match claim.phase {
            Phase::Leaving | Phase::Yielding => true,
            // The higher term wins, and among equal terms the higher rank.
            Phase::Holding => (claim.term, rank(sender, claim.address)) < (self.term, self.rank),
            Phase::Bidding | Phase::Standby => false,
        }
    }

    /// Accepts another node as the holder, and gives up our own claim.
    fn give_way(&mut self, holder: &str, term: u32, now: u64) {
        match self.phase {
            Some(Phase::Holding) => self.enter(Phase::Yielding, now),
            Some(Phase::Yielding) => {}
            _ => self.phase = None,
        }
        self.note_holder(holder, term, now);
        self.vacant_from = now + SILENCE;
        self.offered_until = 0;
    }

    /// Notes that the holder asks for a successor. The back-off starts with its first request.
    fn receive_offer(&mut self, holder: &str, term: u32, now: u64) {
        self.note_holder(holder, term, now);
        let is_new_offer = self.offered_until <= now;
        if is_new_offer {
            self.vacant_from = now;
        }
        self.offered_until = now + SILENCE;
    }

    /// Handles a competing bid. We don't start a bid while a better node is bidding or any node is
    /// on standby.
    fn receive_bid(&mut self, sender: &str, claim: AddressClaim, now: u64) {
        let is_answered = claim.phase == Phase::Standby;
        if is_answered {
            self.note_answer(now);
        }
        // Rank decides rather than who came first, so that addresses are spread over the nodes.
        let is_better = rank(sender, claim.address) > self.rank;
        if is_better && self.is_bidding() {
            self.phase = None;
        }
        if is_better || is_answered {
            self.vacant_from = now + SILENCE;
        }
    }

    /// Makes the state transition that the time, the role and the probe results call for.
    fn advance(&mut self, address: IpAddr, answers: &ProbeResults, now: u64) {
        let age = now.saturating_sub(self.since);
        match (self.phase, self.role) {
            (None, Role::Candidate) if now >= self.vacant_from + self.backoff() => {
                self.probe = BidProbe::default();
                self.enter(Phase::Bidding, now);
            }
            (Some(Phase::Bidding | Phase::Standby), Role::Candidate) => {
                self.continue_bid(address, answers, now)
            }
            (Some(Phase::Bidding | Phase::Standby), _) => self.phase = None,
            (Some(Phase::Holding), Role::Observer) => self.enter(Phase::Leaving, now),
            (Some(Phase::Leaving), Role::Candidate) => self.enter(Phase::Holding, now),
            (Some(Phase::Leaving), _) if age > HANDOVER => self.phase = None,
            (Some(Phase::Yielding), _) if age > SILENCE => self.phase = None,
            _ => {}
        }
        // While this node answers, forget what it knew about other holders.
        if self.is_answering() {
            self.holder = None;
            self.is_ever_seen = false;
            self.seen = now;
        }
    }

    /// Evaluates the last probe: stands by if it was answered, and takes the address after
    /// [`MISSES`] misses.
    fn continue_bid(&mut self, address: IpAddr, answers: &ProbeResults, now: u64) {
        // A request for a successor proves that this node is not cut off. Ignore probe answers
        // meanwhile, since they come from the leaving holder.
        let is_offered = now < self.offered_until;
        self.probe.is_witnessed |= answers.is_witnessed || is_offered;
        let Some(target) = self.probe.target.take() else {
            return;
        };
        let is_answered = answers.addresses.contains(&target) && !is_offered;
        // If the target differs, this address shared the probe of another address with the same
        // holder.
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

    /// Notes the heartbeat of another node that answers for the address.
    fn note_holder(&mut self, node: &str, term: u32, now: u64) {
        if self.holder.as_deref() != Some(node) {
            self.holder = Some(node.to_owned());
        }
        self.highest_term = self.highest_term.max(term);
        self.note_answer(now);
    }

    /// Notes a sign that some other host answers for the address.
    fn note_answer(&mut self, now: u64) {
        self.seen = now;
        self.is_ever_seen = true;
    }

    /// How many ticks this node waits before bidding for a vacant address. A higher rank waits
    /// less.
    fn backoff(&self) -> u64 {
        let head_start = self.rank.leading_ones() / RANK_BITS_PER_TICK;
        MAX_BACKOFF.saturating_sub(head_start).into()
    }

    fn is_bidding(&self) -> bool {
        matches!(self.phase, Some(Phase::Bidding | Phase::Standby))
    }

    /// Whether this node's kernel has to answer for the address.
    fn is_answering(&self) -> bool {
        matches!(self.phase, Some(Phase::Holding | Phase::Leaving))
    }
}

/// A node's rank for an address. The highest-ranked node is preferred when the address is vacant.
/// All nodes must compute the same value, so the formula is part of the protocol: the first eight
/// bytes of a hash, as a big-endian number.
fn rank(node: &str, address: IpAddr) -> u64 {
    let [.., last_byte] = match address {
        IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
        IpAddr::V6(v6) => v6.octets(),
    };
    let digest = Sha256::new()
        .chain_update([last_byte % ORDERS])
        .chain_update(node)
        .finalize();
    digest
        .iter()
        .take(8)
        .fold(0, |rank, byte| rank << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests;
