//! The proposer, which runs on the node where the command was issued. It gets a majority of the
//! electors to choose the next list using single-decree Paxos (Lamport 2001). The proposed electors
//! must answer first, because a list without a running majority could never be changed again.
//!
//! 1. `Checking`, until the proposed electors have answered.
//! 2. `Preparing`, until a majority has promised.
//! 3. `Accepting`, until a majority has accepted. The list is then chosen.
//!
//! If an elector has promised a higher ballot, the proposer returns to `Preparing` with an even
//! higher one.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use rand::{Rng, RngExt};

use super::{Ballot, ElectorList, Holders, Proposal, Reply, Request};

const REPEAT_INTERVAL: Duration = Duration::from_millis(400);
/// After this time the proposer gives up.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// The range of the random pause after being outbid, in ms. The pause lets one of two competing
/// proposers finish.
const OUTBID_PAUSE_MILLIS: Range<u64> = 50..800;

#[derive(Debug)]
enum ProposerPhase {
    /// Holds the proposed electors that haven't answered yet.
    Checking(Vec<SocketAddr>),
    /// Holds the highest-ballot accepted proposal reported in the promises so far.
    Preparing(Option<Proposal>),
    /// Holds the proposal that the electors are being asked to accept.
    Accepting(Proposal),
}

/// One node's attempt to have the next list of electors chosen.
#[derive(Debug)]
pub struct Proposer {
    current: ElectorList,
    wanted: Vec<SocketAddr>,
    holders: Holders,
    ballot: Ballot,
    phase: ProposerPhase,
    /// Votes by node name, so that an elector with two addresses counts once.
    votes: BTreeSet<String>,
    due: Duration,
    deadline: Duration,
}

impl Proposer {
    /// Starts to propose the `wanted` seats with their `holders` to the `current` electors, with a
    /// ballot above `seen`.
    pub fn new(
        current: ElectorList,
        wanted: Vec<SocketAddr>,
        holders: Holders,
        seen: Ballot,
        rng: &mut impl Rng,
        now: Duration,
    ) -> Self {
        Self {
            current,
            phase: ProposerPhase::Checking(wanted.clone()),
            wanted,
            holders,
            ballot: ballot_above(seen, rng),
            votes: BTreeSet::new(),
            due: now,
            deadline: now + TIMEOUT,
        }
    }

    pub fn next_tick(&self) -> Duration {
        self.due
    }

    /// Whether no list was chosen in time.
    pub fn has_expired(&self, now: Duration) -> bool {
        now > self.deadline
    }

    /// Returns the requests of the current phase, if they are due.
    pub fn tick(&mut self, now: Duration) -> Vec<(SocketAddr, Request)> {
        if now < self.due {
            return Vec::new();
        }
        self.due = now + REPEAT_INTERVAL;
        let (receivers, request) = match &self.phase {
            ProposerPhase::Checking(silent) => (silent, Request::Presence),
            ProposerPhase::Preparing(_) => (&self.current.addresses, Request::Prepare(self.ballot)),
            ProposerPhase::Accepting(proposal) => {
                (&self.current.addresses, Request::Accept(proposal.clone()))
            }
        };
        receivers.iter().map(|to| (*to, request.clone())).collect()
    }

    /// Processes a reply that node `elector` sent for the seat `address`. Returns the next list
    /// once it is chosen, which may be another proposer's list.
    pub fn handle_reply(
        &mut self,
        address: SocketAddr,
        elector: &str,
        reply: Reply,
        rng: &mut impl Rng,
        now: Duration,
    ) -> Option<Proposal> {
        match reply {
            Reply::Present => self.note_presence(address, now),
            // Only the current electors vote.
            _ if !self.current.addresses.contains(&address) => {}
            Reply::Outbid(other) if other > self.ballot => {
                self.ballot = ballot_above(other, rng);
                let pause = Duration::from_millis(rng.random_range(OUTBID_PAUSE_MILLIS));
                self.enter(ProposerPhase::Preparing(None), now + pause);
            }
            Reply::Promised(ballot, accepted) if ballot == self.ballot => {
                self.count_promise(elector, accepted, now)
            }
            Reply::Accepted(ballot) if ballot == self.ballot => {
                return self.count_acceptance(elector);
            }
            _ => {}
        }
        None
    }

    /// Records that a proposed elector is running. Voting begins once all newly added electors and
    /// a majority of the proposed list have answered.
    fn note_presence(&mut self, address: SocketAddr, now: Duration) {
        let ProposerPhase::Checking(silent) = &mut self.phase else {
            return;
        };
        silent.retain(|other| *other != address);
        // A current seat is compared by its holder if that is known, and otherwise by its address.
        let is_current_elector = |wanted: &SocketAddr| {
            let mut seats = self.current.addresses.iter();
            seats.any(|seat| match self.current.holders.of(*seat) {
                Some(holder) => self.holders.of(*wanted) == Some(holder),
                None => seat == wanted,
            })
        };
        let are_added_present = silent.iter().all(is_current_elector);
        let is_majority_present = 2 * silent.len() < self.wanted.len();
        if are_added_present && is_majority_present {
            self.enter(ProposerPhase::Preparing(None), now);
        }
    }

    /// Counts an elector's promise. `accepted` is the proposal that it last accepted, if any. Phase
    /// 2 begins once a majority has promised.
    fn count_promise(&mut self, elector: &str, accepted: Option<Proposal>, now: Duration) {
        let ProposerPhase::Preparing(highest) = &mut self.phase else {
            return;
        };
        if let Some(accepted) = accepted
            && highest
                .as_ref()
                .is_none_or(|known| known.ballot <= accepted.ballot)
        {
            *highest = Some(accepted);
        }
        self.votes.insert(elector.to_owned());
        if self.votes.len() < self.current.majority() {
            return;
        }
        // An accepted proposal may have been chosen already, so it takes precedence over the wanted
        // list.
        let proposal = match highest.take() {
            Some(earlier) => Proposal {
                ballot: self.ballot,
                ..earlier
            },
            None => Proposal {
                ballot: self.ballot,
                addresses: self.wanted.clone(),
                holders: self.holders.clone(),
            },
        };
        self.enter(ProposerPhase::Accepting(proposal), now);
    }

    /// Counts an elector that has accepted the proposal. Returns the proposal once a majority has.
    fn count_acceptance(&mut self, elector: &str) -> Option<Proposal> {
        let ProposerPhase::Accepting(proposal) = &self.phase else {
            return None;
        };
        self.votes.insert(elector.to_owned());
        let is_chosen = self.votes.len() >= self.current.majority();
        is_chosen.then(|| proposal.clone())
    }

    /// Enters `phase` and clears the votes. The phase's first requests are sent at `due`.
    fn enter(&mut self, phase: ProposerPhase, due: Duration) {
        self.phase = phase;
        self.due = due;
        self.votes.clear();
    }
}

fn ballot_above(seen: Ballot, rng: &mut impl Rng) -> Ballot {
    Ballot {
        round: seen.round.saturating_add(1),
        nonce: rng.next_u64(),
    }
}
