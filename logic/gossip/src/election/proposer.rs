//! The node on which the command runs: lets a majority of the electors choose the next list, by single-decree Paxos (Lamport 2001).
//! Before that, the proposed electors must answer: a list whose majority does not run could not be changed again.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use rand::{Rng, RngExt};

use super::{Ballot, ElectorList, Holders, Proposal, Reply, Request};

/// Interval at which a request is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_millis(400);
/// After this time the proposer gives up.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
enum Phase {
    /// With the proposed electors that have not answered.
    Checking(Vec<SocketAddr>),
    /// With the accepted proposal of the highest ballot among the promises.
    Preparing(Option<Proposal>),
    Accepting(Proposal),
}

/// See the module.
#[derive(Debug)]
pub struct Proposer {
    current: ElectorList,
    wanted: Vec<SocketAddr>,
    holders: Holders,
    ballot: Ballot,
    phase: Phase,
    /// Node names, so that an elector with two addresses counts once.
    votes: BTreeSet<String>,
    due: Duration,
    deadline: Duration,
}

impl Proposer {
    /// Starts with a ballot above `seen`.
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
            phase: Phase::Checking(wanted.clone()),
            wanted,
            holders,
            ballot: above(seen, rng),
            votes: BTreeSet::new(),
            due: now,
            deadline: now + TIMEOUT,
        }
    }

    /// When [`Proposer::tick`] is due.
    pub fn next_tick(&self) -> Duration {
        self.due
    }

    /// Whether no list was chosen in time.
    pub fn has_expired(&self, now: Duration) -> bool {
        now > self.deadline
    }

    /// The requests that are due.
    pub fn tick(&mut self, now: Duration) -> Vec<(SocketAddr, Request)> {
        if now < self.due {
            return Vec::new();
        }
        self.due = now + REPEAT_INTERVAL;
        let (receivers, request) = match &self.phase {
            Phase::Checking(silent) => (silent, Request::Presence),
            Phase::Preparing(_) => (&self.current.addresses, Request::Prepare(self.ballot)),
            Phase::Accepting(proposal) => {
                (&self.current.addresses, Request::Accept(proposal.clone()))
            }
        };
        receivers.iter().map(|to| (*to, request.clone())).collect()
    }

    /// Processes the reply that the node `elector` has sent for `address`. Returns the next list once it is chosen, which may be that of another proposer.
    pub fn replied(
        &mut self,
        address: SocketAddr,
        elector: &str,
        reply: Reply,
        rng: &mut impl Rng,
        now: Duration,
    ) -> Option<Proposal> {
        let (current, majority) = (&self.current.addresses, self.current.majority());
        match (reply, &mut self.phase) {
            (Reply::Present, Phase::Checking(silent)) => {
                silent.retain(|other| *other != address);
                let is_current = |wanted: &SocketAddr| {
                    let holder = self.holders.of(*wanted);
                    current.iter().any(|seat| {
                        self.current
                            .holders
                            .of(*seat)
                            .map_or(seat == wanted, |it| Some(it) == holder)
                    })
                };
                let are_added_present = silent.iter().all(is_current);
                if are_added_present && 2 * silent.len() < self.wanted.len() {
                    self.enter(Phase::Preparing(None), now);
                }
            }
            _ if !current.contains(&address) => {}
            (Reply::Outbid(other), _) if other > self.ballot => {
                self.ballot = above(other, rng);
                // The random pause lets one of two competing proposers finish.
                let pause = Duration::from_millis(rng.random_range(50..800));
                self.enter(Phase::Preparing(None), now + pause);
            }
            (Reply::Promised(ballot, accepted), Phase::Preparing(highest))
                if ballot == self.ballot =>
            {
                let known = highest.take().into_iter().chain(accepted);
                *highest = known.max_by_key(|proposal| proposal.ballot);
                self.votes.insert(elector.to_owned());
                if self.votes.len() >= majority {
                    let (addresses, holders) = match highest.take() {
                        Some(earlier) => (earlier.addresses, earlier.holders),
                        None => (self.wanted.clone(), self.holders.clone()),
                    };
                    self.enter(
                        Phase::Accepting(Proposal {
                            ballot,
                            addresses,
                            holders,
                        }),
                        now,
                    );
                }
            }
            (Reply::Accepted(ballot), Phase::Accepting(proposal)) if ballot == self.ballot => {
                self.votes.insert(elector.to_owned());
                return (self.votes.len() >= majority).then(|| proposal.clone());
            }
            _ => {}
        }
        None
    }

    fn enter(&mut self, phase: Phase, due: Duration) {
        (self.phase, self.due) = (phase, due);
        self.votes.clear();
    }
}

fn above(seen: Ballot, rng: &mut impl Rng) -> Ballot {
    Ballot {
        round: seen.round.saturating_add(1),
        nonce: rng.next_u64(),
    }
}
