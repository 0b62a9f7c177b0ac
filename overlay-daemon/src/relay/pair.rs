//! The path to one peer. It changes only to a path that has just carried probes, so a stopped daemon changes nothing.
//!
//! ```text
//!             three rounds: a relay answers, the direct path does not
//!   direct ───────────────────────────────────────────────────────────▶ relayed ──┐ another relay answers,
//!          ◀───────────────────────────────────────────────────────────         ◀─┘ this one does not
//!             two rounds: the direct path carries large probes
//! ```
//!
//! A pair gets a round each second only after a change or a doubt. Otherwise the overlay's probes watch its path.

use std::collections::BTreeSet;

use gossip::{Lane, NodeId};
use node_api::status::RelayCause;
use serde::{Deserialize, Serialize};

use super::message::Message;
use super::punch::{Attempts, Candidates, Stage};
use crate::membership::sites::{Transit, TransitNode};
use crate::overlay::detours::Detour;

const ROUNDS_TO_RELAY: u8 = 3;
const ROUNDS_TO_RETURN: u8 = 2;
/// How long the peer's doubts count.
const DOUBT_SECONDS: u64 = 5;
/// How long a pair is urgent after a change.
const CHANGE_SECONDS: u64 = 3;

/// What is stored about a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Choice {
    pub detour: Detour,
    pub stage: Option<Stage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Size {
    Small,
    /// The minimum MTU of IPv6. On a path that carries this, the overlay's probes find the exact MTU.
    Large,
}

/// Which relays a round tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Relays {
    Chosen,
    All,
}

/// The probes of one second.
#[derive(Debug, Default)]
struct Round {
    sent: Vec<(Lane, Size)>,
    answered: BTreeSet<(Lane, Size)>,
}

#[derive(Debug, Default)]
pub(super) struct Pair {
    pub choice: Choice,
    pub cause: RelayCause,
    /// Whether a relay has answered in the last round.
    pub has_working_relay: bool,
    pub last_round: u64,
    /// In the order of preference.
    relays: Vec<NodeId>,
    pub are_both_hidden: bool,
    /// The other node follows the leader's relay and stage.
    is_leader: bool,
    /// The last message of the peer.
    peer: Message,
    /// The message of the last round.
    own: Message,
    doubted_until: u64,
    changed_until: u64,
    round: Option<Round>,
    /// The number of successive rounds in which the other path was better.
    streak: u8,
    attempts: Attempts,
}

impl From<Choice> for Pair {
    fn from(choice: Choice) -> Self {
        Self {
            choice,
            ..Self::default()
        }
    }
}

impl Pair {
    pub fn configure(&mut self, transit: &Transit, peer: TransitNode) {
        self.relays = transit.relays_to(peer.id);
        (self.are_both_hidden, self.is_leader) =
            (transit.are_both_hidden(peer), transit.own.id < peer.id);
        let Choice { detour, stage } = &mut self.choice;
        if self.are_both_hidden {
            detour.is_relayed |= detour.endpoint.is_none();
        } else {
            (detour.endpoint, *stage) = (None, None);
            detour.is_relayed |= !transit.share_family(transit.own.id, peer.id);
            detour.is_relayed &= !self.relays.is_empty();
        }
        if !detour
            .relay
            .is_some_and(|relay| self.relays.contains(&relay))
        {
            detour.relay = self
                .relays
                .first()
                .copied()
                .filter(|_| detour.is_relayed || self.are_both_hidden);
        }
    }

    /// Whether the pair is probed at all. The probes of the overlay watch an ordinary direct path.
    pub fn is_watched(&self, now: u64) -> bool {
        !self.relays.is_empty() && (self.are_both_hidden || self.is_doubted(now))
    }

    /// Whether a decision may be near.
    pub fn is_urgent(&self, now: u64) -> bool {
        let is_suspect = !self.choice.detour.is_relayed && self.is_doubted(now);
        is_suspect
            || self.is_attempting()
            || self.streak > 0
            || !self.has_working_relay
            || now < self.changed_until
    }

    /// Makes the pair urgent if this node has news for the peer.
    pub fn note_own_message(&mut self, candidates: Candidates, now: u64) {
        let message = self.message(candidates);
        if message != self.own {
            self.own = message;
            self.changed_until = now + CHANGE_SECONDS;
        }
    }

    /// Makes the pair urgent, because the overlay has lost a probe on its path. Returns the probes of an early round with all relays.
    pub fn raise_doubt(&mut self, now: u64) -> Vec<(Lane, Size)> {
        self.changed_until = now + CHANGE_SECONDS;
        if self.round.is_some() && !self.has_working_relay {
            return Vec::new();
        }
        self.begin_round_with(Relays::All, now)
    }

    pub fn is_attempting(&self) -> bool {
        self.choice.detour.is_relayed && self.choice.stage.is_some()
    }

    fn is_doubted(&self, now: u64) -> bool {
        self.choice.detour.is_relayed || self.choice.detour.is_troubled || now < self.doubted_until
    }

    pub fn message(&self, candidates: Candidates) -> Message {
        let Choice { detour, stage } = self.choice;
        Message {
            relay: detour.relay,
            is_relayed: detour.is_relayed,
            has_doubts: detour.is_relayed || detour.is_troubled,
            stage,
            candidates,
            seen: None,
        }
    }

    /// The probes to be sent.
    pub fn begin_round(&mut self, now: u64) -> Vec<(Lane, Size)> {
        let relays = if self.has_working_relay {
            Relays::Chosen
        } else {
            Relays::All
        };
        self.begin_round_with(relays, now)
    }

    fn begin_round_with(&mut self, wanted: Relays, now: u64) -> Vec<(Lane, Size)> {
        let detour = self.choice.detour;
        let relays = self
            .relays
            .iter()
            .filter(|relay| wanted == Relays::All || detour.relay.is_none_or(|it| it == **relay));
        let mut sent: Vec<_> = relays
            .map(|relay| (Lane::through(*relay), Size::Small))
            .collect();
        if !self.are_both_hidden || detour.endpoint.is_some() {
            sent.push((Lane::DIRECT, Size::Small));
            // While small probes are lost, large ones would only add traffic.
            if self.is_doubted(now) && (self.cause != RelayCause::Blocked || self.is_urgent(now)) {
                sent.push((Lane::DIRECT, Size::Large));
            }
        }
        self.round = Some(Round {
            sent: sent.clone(),
            ..Round::default()
        });
        self.last_round = now;
        sent
    }

    pub fn answered(&mut self, lane: Lane, size: Size) {
        if let Some(round) = &mut self.round {
            round.answered.insert((lane, size));
        }
    }

    /// Processes a probe or a reply of the peer.
    pub fn heard(&mut self, lane: Lane, message: Message, port: u16, now: u64) {
        let message = Message {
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
        let relay = message
            .relay
            .filter(|relay| Lane::through(*relay) == lane && self.relays.contains(relay));
        if relay.is_some() && (!self.is_leader || self.choice.detour.relay.is_none()) {
            self.choice.detour.relay = relay;
        }
        if self.are_both_hidden {
            self.enter(
                if self.is_leader {
                    self.choice.stage
                } else {
                    message.stage
                },
                port,
                now,
            );
        }
    }

    /// Evaluates the replies. Returns whether there was a round.
    pub fn end_round(&mut self, now: u64) -> bool {
        let Some(Round { sent, answered }) = self.round.take() else {
            return false;
        };
        let detour = &mut self.choice.detour;
        let mut relays = detour.relay.into_iter().chain(self.relays.iter().copied());
        let relay = relays.find(|relay| answered.contains(&(Lane::through(*relay), Size::Small)));
        let largest = sent.iter().filter(|(lane, _)| *lane == Lane::DIRECT).max();
        let is_direct = largest.is_some_and(|probe| answered.contains(probe));
        self.has_working_relay = relay.is_some();
        if relay.is_some() && (detour.relay.is_some() || !is_direct && self.streak > 0) {
            detour.relay = relay;
        }
        let (is_other_better, rounds) = if detour.is_relayed {
            (is_direct, ROUNDS_TO_RETURN)
        } else {
            (!is_direct && relay.is_some(), ROUNDS_TO_RELAY)
        };
        self.streak = if is_other_better { self.streak + 1 } else { 0 };
        if is_direct || !detour.is_relayed {
            self.attempts.hold(now);
        }
        if self.streak >= rounds {
            (detour.is_relayed, self.streak) = (!detour.is_relayed, 0);
        }
        self.cause = if is_direct {
            RelayCause::Untested
        } else if answered.contains(&(Lane::DIRECT, Size::Small)) {
            RelayCause::SmallMtu
        } else if !self.are_both_hidden {
            RelayCause::Blocked
        } else if self.peer.candidates.is_random {
            RelayCause::RandomNat
        } else {
            RelayCause::Nat
        };
        true
    }

    /// Lets the leader try the next address, while neither node relies on the current one.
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

    fn enter(&mut self, stage: Option<Stage>, port: u16, now: u64) {
        let detour = &mut self.choice.detour;
        let endpoint = stage
            .filter(|_| !self.attempts.is_yielding(now))
            .and_then(|stage| self.peer.candidates.endpoint(stage, port));
        if stage != self.choice.stage {
            (
                self.choice.stage,
                detour.endpoint,
                detour.is_relayed,
                self.streak,
            ) = (stage, endpoint, true, 0);
        } else if detour.is_relayed {
            detour.endpoint = endpoint.or(detour.endpoint);
        }
    }
}
