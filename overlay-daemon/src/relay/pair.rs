//! Chooses the path to one peer. We only switch to a path that has just carried probes, so a
//! stopped daemon causes no change. All times are in the one-second ticks that `paths` counts.
//!
//! - Direct to relay: a relay answers for three rounds while the direct path does not.
//! - Relay to relay: another relay answers and the chosen one does not.
//! - Back to direct: the direct path carries large probes for two rounds.
//!
//! A pair is probed every second only after a change or a doubt. Otherwise the overlay's probes
//! monitor its path.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use base::IpFamily;
use gossip::{Lane, NodeId};
use node_api::status::RelayCause;
use serde::{Deserialize, Serialize};

use super::message::LaneMessage;
use super::punch::{Attempts, Candidates, Stage};
use crate::membership::sites::{Transit, TransitNode};
use crate::overlay::detours::Detour;

const ROUNDS_TO_RELAY: u8 = 3;
const ROUNDS_TO_RETURN: u8 = 2;
/// How long the peer's doubts count.
const DOUBT_SECONDS: u64 = 5;
/// How long a pair is urgent after a change.
const CHANGE_SECONDS: u64 = 3;

/// The chosen path to a peer, as saved to disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PathChoice {
    pub detour: Detour,
    pub stage: Option<Stage>,
}

impl PathChoice {
    /// The direct path to a hidden peer's own address.
    pub fn at_own_address(endpoint: SocketAddr) -> Self {
        Self {
            detour: Detour {
                endpoint: Some(endpoint),
                ..Detour::default()
            },
            stage: Some(IpFamily::of(endpoint.ip()).choose(Stage::LocalV4, Stage::LocalV6)),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProbeSize {
    Small,
    /// The minimum MTU of IPv6. On a path that carries this, the overlay's probes find the exact
    /// MTU.
    Large,
}

/// Which relays a round tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TestedRelays {
    Chosen,
    All,
}

/// The probes of one second.
#[derive(Debug, Default)]
struct ProbeRound {
    sent: Vec<(Lane, ProbeSize)>,
    answered: BTreeSet<(Lane, ProbeSize)>,
}

impl ProbeRound {
    fn has_small_reply(&self, lane: Lane) -> bool {
        self.answered.contains(&(lane, ProbeSize::Small))
    }

    /// Whether the largest probe on the direct path has had a reply. False if none was sent.
    fn has_direct_reply(&self) -> bool {
        let largest = self
            .sent
            .iter()
            .filter(|(lane, _)| *lane == Lane::DIRECT)
            .max();
        largest.is_some_and(|probe| self.answered.contains(probe))
    }
}

/// This node's state for one peer.
#[derive(Debug, Default)]
pub(super) struct Pair {
    pub choice: PathChoice,
    /// Why the direct path failed in the last round.
    pub cause: RelayCause,
    /// Whether a relay answered in the last round.
    pub has_working_relay: bool,
    /// When the last round began.
    pub last_round: u64,
    /// The relays that reach both nodes, in the order of preference.
    relays: Vec<NodeId>,
    pub are_both_hidden: bool,
    /// Whether this node leads. The other node follows the leader's relay and stage.
    is_leader: bool,
    /// The last message of the peer.
    peer: LaneMessage,
    /// This node's message as of the last tick.
    own: LaneMessage,
    /// Until when the peer's doubts about the direct path count.
    doubted_until: u64,
    /// Until when the pair is urgent because of a change.
    changed_until: u64,
    /// The round that awaits its replies.
    round: Option<ProbeRound>,
    /// The number of successive rounds in which the other path was better.
    streak: u8,
    attempts: Attempts,
}

impl From<PathChoice> for Pair {
    fn from(choice: PathChoice) -> Self {
        Self {
            choice,
            ..Self::default()
        }
    }
}

impl Pair {
    /// Adapts the pair to the current nodes, and corrects a choice that has become impossible.
    pub fn configure(&mut self, transit: &Transit, peer: TransitNode) {
        self.relays = transit.relays_to(peer.id);
        self.are_both_hidden = transit.are_both_hidden(peer);
        self.is_leader = transit.own.id < peer.id;
        let PathChoice { detour, stage } = &mut self.choice;
        if self.are_both_hidden {
            // Without an endpoint from a stage, two hidden nodes have no direct path.
            if detour.endpoint.is_none() {
                detour.is_relayed = true;
            }
        } else {
            // One of the nodes can be dialed, so no hole punching is needed.
            detour.endpoint = None;
            *stage = None;
            let needs_relay = detour.is_relayed || !transit.share_family(transit.own.id, peer.id);
            detour.is_relayed = needs_relay && !self.relays.is_empty();
        }
        let has_valid_relay = detour
            .relay
            .is_some_and(|relay| self.relays.contains(&relay));
        if !has_valid_relay {
            // Two hidden nodes always keep a relay in reserve.
            let wants_relay = detour.is_relayed || self.are_both_hidden;
            detour.relay = if wants_relay {
                self.relays.first().copied()
            } else {
                None
            };
        }
    }

    /// Whether the pair is probed at all. An ordinary direct path is left to the overlay's probes.
    pub fn is_watched(&self, now: u64) -> bool {
        !self.relays.is_empty() && (self.are_both_hidden || self.is_doubted(now))
    }

    /// Whether a decision may be near, so that the pair needs a round each second.
    pub fn is_urgent(&self, now: u64) -> bool {
        let is_suspect = !self.choice.detour.is_relayed && self.is_doubted(now);
        is_suspect
            || self.is_attempting()
            || self.streak > 0
            || !self.has_working_relay
            || now < self.changed_until
    }

    /// Makes the pair urgent if our message to the peer has changed.
    pub fn note_own_message(&mut self, candidates: Candidates, now: u64) {
        let message = self.message(candidates);
        if message != self.own {
            self.own = message;
            self.changed_until = now + CHANGE_SECONDS;
        }
    }

    /// Makes the pair urgent, because the overlay has lost a probe on its path. Begins an early
    /// round with all relays, unless the running one already tests all, and returns its probes.
    pub fn raise_doubt(&mut self, now: u64) -> Vec<(Lane, ProbeSize)> {
        self.changed_until = now + CHANGE_SECONDS;
        // Without a working relay, `begin_round` has already chosen all of them.
        if self.round.is_some() && !self.has_working_relay {
            return Vec::new();
        }
        self.begin_round_with(TestedRelays::All, now)
    }

    /// Whether two hidden nodes are trying a direct path while they use a relay.
    pub fn is_attempting(&self) -> bool {
        self.choice.detour.is_relayed && self.choice.stage.is_some()
    }

    /// Whether this node or the peer has a reason to doubt the direct path.
    fn is_doubted(&self, now: u64) -> bool {
        self.choice.detour.is_relayed || self.choice.detour.is_troubled || now < self.doubted_until
    }

    /// What this node tells the peer in each probe and reply.
    pub fn message(&self, candidates: Candidates) -> LaneMessage {
        let PathChoice { detour, stage } = self.choice;
        LaneMessage {
            relay: detour.relay,
            is_relayed: detour.is_relayed,
            has_doubts: detour.is_relayed || detour.is_troubled,
            stage,
            candidates,
            seen: None,
        }
    }

    /// Begins a round, and returns the lane and size of each probe to send. The round tests all
    /// relays if none has answered in the last one.
    pub fn begin_round(&mut self, now: u64) -> Vec<(Lane, ProbeSize)> {
        let relays = if self.has_working_relay {
            TestedRelays::Chosen
        } else {
            TestedRelays::All
        };
        self.begin_round_with(relays, now)
    }

    /// Begins a round that tests the `wanted` relays and, if there is one, the direct path. Returns
    /// its probes.
    fn begin_round_with(&mut self, wanted: TestedRelays, now: u64) -> Vec<(Lane, ProbeSize)> {
        let detour = self.choice.detour;
        let mut sent = Vec::new();
        for &relay in &self.relays {
            if wanted == TestedRelays::All || detour.relay.is_none_or(|chosen| chosen == relay) {
                sent.push((Lane::through(relay), ProbeSize::Small));
            }
        }
        let has_direct_address = !self.are_both_hidden || detour.endpoint.is_some();
        if has_direct_address {
            sent.push((Lane::DIRECT, ProbeSize::Small));
            // While small probes are lost, large ones would only add traffic.
            let may_pass = self.cause != RelayCause::Blocked || self.is_urgent(now);
            if self.is_doubted(now) && may_pass {
                sent.push((Lane::DIRECT, ProbeSize::Large));
            }
        }
        self.round = Some(ProbeRound {
            sent: sent.clone(),
            ..ProbeRound::default()
        });
        self.last_round = now;
        sent
    }

    /// Records that the probe with this lane and size has had a reply in the running round.
    pub fn record_reply(&mut self, lane: Lane, size: ProbeSize) {
        if let Some(round) = &mut self.round {
            round.answered.insert((lane, size));
        }
    }

    /// Records the message of a probe or a reply that has arrived on `lane`. A follower adopts the
    /// leader's relay and stage. `port` is the WireGuard port.
    pub fn record_message(&mut self, lane: Lane, message: LaneMessage, port: u16, now: u64) {
        // `seen` occurs only in some replies, and must not count as a change of the peer's message.
        let message = LaneMessage {
            seen: None,
            ..message
        };
        if message != self.peer {
            self.peer = message;
            self.changed_until = now + CHANGE_SECONDS;
        }
        if message.has_doubts {
            self.doubted_until = now + DOUBT_SECONDS;
        }
        // Adopt the peer's relay only if this message came through it, which proves that it works.
        let relay = message
            .relay
            .filter(|relay| Lane::through(*relay) == lane && self.relays.contains(relay));
        if relay.is_some() && (!self.is_leader || self.choice.detour.relay.is_none()) {
            self.choice.detour.relay = relay;
        }
        if self.are_both_hidden {
            let stage = if self.is_leader {
                self.choice.stage
            } else {
                message.stage
            };
            self.enter(stage, port, now);
        }
    }

    /// Ends the running round, and updates the choice according to its replies. Returns whether
    /// there was a round.
    pub fn end_round(&mut self, now: u64) -> bool {
        let Some(round) = self.round.take() else {
            return false;
        };
        let direct_works = round.has_direct_reply();
        self.choose_relay(&round);
        // The stage does not advance while its direct path works or is in use.
        if direct_works || !self.choice.detour.is_relayed {
            self.attempts.hold(now);
        }
        self.choose_path(&round);
        self.cause = self.cause_after(&round);
        true
    }

    /// Finds a relay that answered, preferring the current one. Adopts it if the pair already has a
    /// relay, or if the direct path failed in both this round and the previous one.
    fn choose_relay(&mut self, round: &ProbeRound) {
        let detour = &mut self.choice.detour;
        let mut by_preference = detour.relay.into_iter().chain(self.relays.iter().copied());
        let working = by_preference.find(|relay| round.has_small_reply(Lane::through(*relay)));
        self.has_working_relay = working.is_some();
        let is_direct_failing = !round.has_direct_reply() && self.streak > 0;
        if working.is_some() && (detour.relay.is_some() || is_direct_failing) {
            detour.relay = working;
        }
    }

    /// Switches between the relay and the direct path when the other one has been better for enough
    /// successive rounds.
    fn choose_path(&mut self, round: &ProbeRound) {
        let detour = &mut self.choice.detour;
        let is_other_better = if detour.is_relayed {
            round.has_direct_reply()
        } else {
            !round.has_direct_reply() && self.has_working_relay
        };
        self.streak = if is_other_better { self.streak + 1 } else { 0 };
        let needed = if detour.is_relayed {
            ROUNDS_TO_RETURN
        } else {
            ROUNDS_TO_RELAY
        };
        if self.streak >= needed {
            detour.is_relayed = !detour.is_relayed;
            self.streak = 0;
        }
    }

    /// Why the direct path has failed in this round; `Untested` if it has not.
    fn cause_after(&self, round: &ProbeRound) -> RelayCause {
        if round.has_direct_reply() {
            RelayCause::Untested
        } else if round.has_small_reply(Lane::DIRECT) {
            RelayCause::SmallMtu
        } else if !self.are_both_hidden {
            RelayCause::Blocked
        } else if self.peer.candidates.is_random {
            RelayCause::RandomNat
        } else {
            RelayCause::Nat
        }
    }

    /// On the leader of two hidden nodes, advances to the next stage when it is due, provided that
    /// neither node is using the current stage's path. `own` are this node's candidates.
    pub fn attempt(&mut self, own: Candidates, port: u16, now: u64) {
        if self.are_both_hidden
            && self.is_leader
            && self.has_working_relay
            && self.choice.detour.is_relayed
            && self.peer.is_relayed
        {
            let stage = self
                .attempts
                .advance(self.choice.stage, [own, self.peer.candidates], now);
            self.enter(stage, port, now);
        }
    }

    /// Sets the stage of two hidden nodes, and the peer's endpoint for it. A new stage is untested,
    /// so the pair returns to its relay. `port` is the WireGuard port.
    fn enter(&mut self, stage: Option<Stage>, port: u16, now: u64) {
        let endpoint = if self.attempts.is_yielding(now) {
            // Without an endpoint, WireGuard waits for the first packet of the peer.
            None
        } else {
            stage.and_then(|stage| self.peer.candidates.endpoint(stage, port))
        };
        let detour = &mut self.choice.detour;
        if stage != self.choice.stage {
            self.choice.stage = stage;
            detour.endpoint = endpoint;
            detour.is_relayed = true;
            self.streak = 0;
        } else if detour.is_relayed && endpoint.is_some() {
            // During an attempt, the endpoint follows the peer's candidates. A path that is in use
            // keeps its endpoint.
            detour.endpoint = endpoint;
        }
    }
}
