//! The in-memory state of an elector change: this node's proposal, its handover, and what it knows
//! about the new electors' progress.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use base::Backoff;
use rand::Rng;

use crate::claim::Grant;
use crate::election::handover::Handover;
use crate::election::proposer::{self, Proposer};
use crate::election::{Election, ElectorList, Page, Proposal, Reply, Request};
use crate::interface::Time;

/// Backoff for polling a handover's progress.
const INQUIRY_PAUSES: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(4));
/// After resigning, a node refuses seats for this long, which gives it time to leave.
const RESIGNATION_TIME: Duration = Duration::from_secs(60);

/// Requests paired with their destination electors.
pub type Requests = Vec<(SocketAddr, Request)>;

#[derive(Debug)]
pub struct ElectorChange {
    proposer: Option<Proposer>,
    handover: Option<Handover>,
    /// Names of the electors that are known to have the grants.
    serving: BTreeSet<String>,
    next_inquiry: Duration,
    inquiry_pauses: Backoff,
    resigned_until: Duration,
    /// Until this time, a proposer that got a `Present` reply from this node may still give it a
    /// seat.
    nominated_until: Duration,
}

#[derive(Debug)]
pub enum HandoverProgress {
    Pending(Requests),
    Complete(Vec<Grant>),
}

impl ElectorChange {
    pub fn idle() -> Self {
        Self {
            proposer: None,
            handover: None,
            serving: BTreeSet::new(),
            next_inquiry: Duration::ZERO,
            inquiry_pauses: INQUIRY_PAUSES,
            resigned_until: Duration::ZERO,
            nominated_until: Duration::ZERO,
        }
    }

    /// Resets the state for a new list. A resignation stays in effect.
    pub fn restart(&mut self) {
        *self = Self {
            resigned_until: self.resigned_until,
            ..Self::idle()
        };
    }

    /// `Duration::MAX` if no change is in progress.
    pub fn next_tick(&self, election: &Election) -> Duration {
        let ticks = [
            self.proposer.as_ref().map(Proposer::next_tick),
            self.handover.as_ref().map(Handover::next_tick),
            election.is_handing_over.then_some(self.next_inquiry),
        ];
        ticks.into_iter().flatten().min().unwrap_or(Duration::MAX)
    }

    pub fn resign(&mut self, now: Time) {
        self.resigned_until = now.monotonic + RESIGNATION_TIME;
    }

    pub fn accept_nomination(&mut self, now: Time) {
        self.nominated_until = now.monotonic + proposer::TIMEOUT;
    }

    pub fn is_nominated(&self, now: Time) -> bool {
        now.monotonic < self.nominated_until
    }

    pub fn has_resigned(&self, now: Time) -> bool {
        now.monotonic < self.resigned_until
    }

    /// Replaces any proposal that this node has in progress.
    pub fn propose(&mut self, proposer: Proposer) {
        self.proposer = Some(proposer);
    }

    pub fn is_proposing(&self) -> bool {
        self.proposer.is_some()
    }

    /// Returns the proposal's requests that are due, or abandons the proposal if it has timed out.
    pub fn advance_proposal(&mut self, now: Time) -> Requests {
        let Some(proposer) = &mut self.proposer else {
            return Requests::new();
        };
        if proposer.has_expired(now.monotonic) {
            self.proposer = None;
            return Requests::new();
        }
        proposer.tick(now.monotonic)
    }

    /// Passes a reply to the proposer. Returns the next list once it is chosen.
    pub fn count_vote(
        &mut self,
        seat: SocketAddr,
        voter: &str,
        vote: Reply,
        rng: &mut impl Rng,
        now: Time,
    ) -> Option<Proposal> {
        let proposer = self.proposer.as_mut()?;
        proposer.handle_reply(seat, voter, vote, rng, now.monotonic)
    }

    /// Starts or continues copying the grants for the current list.
    pub fn advance_handover(&mut self, list: &ElectorList, now: Time) -> HandoverProgress {
        let start = || Handover::new(list.clone(), now.monotonic);
        let handover = self.handover.get_or_insert_with(start);
        match handover.result(now.monotonic) {
            Some(grants) => HandoverProgress::Complete(grants),
            None => HandoverProgress::Pending(handover.tick(now.monotonic)),
        }
    }

    /// Passes a page to the handover. Returns the request for the next page.
    pub fn add_page(
        &mut self,
        seat: SocketAddr,
        sender: &str,
        page: Page,
        now: Time,
    ) -> Option<Request> {
        let handover = self.handover.as_mut()?;
        handover.add_page(seat, sender, page, now.monotonic)
    }

    pub fn end_handover(&mut self) {
        self.handover = None;
    }

    /// During a handover, polls the electors, with backoff, to see whether they have the grants.
    pub fn inquire_progress(&mut self, election: &Election, now: Time) -> Requests {
        if !election.is_handing_over || now.monotonic < self.next_inquiry {
            return Requests::new();
        }
        self.next_inquiry = now.monotonic + self.inquiry_pauses.advance();
        let seats = election.list.addresses.iter();
        seats.map(|seat| (*seat, Request::Progress)).collect()
    }

    /// Notes that the named elector has the grants. Returns whether a majority of the list has
    /// them.
    pub fn note_serving(&mut self, elector: &str, list: &ElectorList) -> bool {
        self.serving.insert(elector.to_owned());
        self.serving.len() >= list.majority()
    }
}
