//! Carries out a change of the electors: as proposer, as old or new elector, and as owner.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use super::Machine;
use super::name_owners::Sender;
use crate::claim::FenceReason;
use crate::election::handover::{self, Handover};
use crate::election::proposer::Proposer;
use crate::election::{ElectorList, Holders, Reply, Request, is_valid_list};
use crate::elector::Elector;
use crate::interface::Time;
use crate::transit::NodeId;
use crate::wire::{ListMessage, Message};

/// The first and the longest pause between two requests for the progress of a handover.
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(4);

/// The part of a change that is not stored.
#[derive(Debug, Default)]
pub(super) struct Change {
    pub proposer: Option<Proposer>,
    handover: Option<Handover>,
    /// Names of the electors that are known to have the grants.
    serving: BTreeSet<String>,
    next_inquiry: Duration,
    pause: Duration,
}

impl Machine {
    pub(super) fn propose(&mut self, addresses: Vec<SocketAddr>, holders: Holders, now: Time) {
        if is_valid_list(&addresses) {
            let (current, seen) = (self.election.list.clone(), self.election.promised);
            let proposer = Proposer::new(
                current,
                addresses,
                holders,
                seen,
                &mut self.rng,
                now.monotonic,
            );
            self.change.proposer = Some(proposer);
        }
    }

    pub(super) fn next_change_tick(&self) -> Duration {
        let change = &self.change;
        let ticks = [
            change.proposer.as_ref().map(Proposer::next_tick),
            change.handover.as_ref().map(Handover::next_tick),
            self.election.is_handing_over.then_some(change.next_inquiry),
        ];
        ticks.into_iter().flatten().min().unwrap_or(Duration::MAX)
    }

    /// Sends the requests that are due.
    pub(super) fn advance_change(&mut self, now: Time) {
        let at = now.monotonic;
        self.advance_handover(now);
        let change = &mut self.change;
        change.proposer.take_if(|proposer| proposer.has_expired(at));
        let requests = change.proposer.as_mut().map(|proposer| proposer.tick(at));
        for (elector, request) in requests.unwrap_or_default() {
            self.request(elector, request);
        }
        if self.election.is_handing_over && self.change.next_inquiry <= at {
            self.change.pause = (2 * self.change.pause).clamp(MIN_PAUSE, MAX_PAUSE);
            self.change.next_inquiry = at + self.change.pause;
            for elector in self.election.list.addresses.clone() {
                self.request(elector, Request::Progress);
            }
        }
    }

    fn advance_handover(&mut self, now: Time) {
        if self.election.has_grants() || !self.is_elector() {
            self.change.handover = None;
            return;
        }
        let at = now.monotonic;
        let rebuilt = self
            .election
            .list
            .is_forced()
            .then(|| self.grants_from_records());
        let start = || Handover::new(self.election.list.clone(), at);
        let handover = self.change.handover.get_or_insert_with(start);
        let Some(grants) = rebuilt.or_else(|| handover.result(at)) else {
            for (elector, request) in handover.tick(at) {
                self.request(elector, request);
            }
            return;
        };
        self.elector = Elector::new(grants, self.settings.quarantine, at);
        for tombstone in self.records.others().filter(|record| record.forgotten) {
            self.elector.forget(&tombstone.node.name, tombstone.session);
        }
        self.release_removed_grants();
        self.election.serves = self.election.list.number;
        self.change.handover = None;
        self.store(now);
    }

    fn request(&mut self, elector: SocketAddr, request: Request) {
        // A proposed elector is named by its current address, and not by a seat.
        let to = if request == Request::Presence {
            elector
        } else {
            self.locate(elector)
        };
        let message = ListMessage::Request {
            list: self.election.list.clone(),
            elector,
            request,
        };
        self.send(to, &Message::List(message));
    }

    pub(super) fn list_message(&mut self, sender: &Sender, message: ListMessage, now: Time) {
        match message {
            ListMessage::Current(list) => self.adopt(&list, now),
            ListMessage::Claim { number, claim } => self.claim_received(sender, number, claim, now),
            ListMessage::Answer {
                number,
                of,
                granted,
            } => self.answer_received(sender, number, &of, granted, now),
            ListMessage::Request {
                list,
                elector,
                request,
            } => {
                self.adopt(&list, now);
                if self.has_same_number(sender, list.number)
                    && let Some(reply) = self.reply_to(&list, request, now)
                {
                    let message = ListMessage::Reply {
                        number: list.number,
                        elector,
                        reply,
                    };
                    self.send(self.address_of(sender), &Message::List(message));
                }
            }
            ListMessage::Reply {
                number,
                elector,
                reply,
            } if number == self.election.list.number => self.replied(sender, elector, reply, now),
            ListMessage::Reply { .. } => {}
        }
    }

    /// Whether the sender has the same list as this node. If it has an older one, it is sent the current one.
    pub(super) fn has_same_number(&mut self, sender: &Sender, number: u64) -> bool {
        let own = self.election.list.number;
        let known = self.known_record(&sender.name);
        if number < own && known.is_none_or(|record| record.follows_commands()) {
            let message = ListMessage::Current(self.election.list.clone());
            self.send(self.address_of(sender), &Message::List(message));
        }
        number == own
    }

    pub(super) fn adopt(&mut self, list: &ElectorList, now: Time) {
        let are_grants_copied = list.has_same_origin(&self.election.list);
        if !self.election.adopt(list, &self.settings.written_electors) {
            return;
        }
        tracing::info!(number = list.number, electors = ?list.addresses, "the electors have changed");
        self.change = Change::default();
        self.take_own_seats();
        self.changed = true;
        let addresses = list.addresses.clone();
        let messages = self.owner.change_electors(addresses, now.monotonic);
        if !are_grants_copied {
            self.owner.distrust(FenceReason::Recovered, now.monotonic);
        }
        self.store(now);
        self.send_to_electors(messages, now);
    }

    /// `list` is that of the sender, and has the current number.
    fn reply_to(&mut self, list: &ElectorList, request: Request, now: Time) -> Option<Reply> {
        let is_serving = self.is_serving();
        // During the manual procedure, lists with the same number differ.
        let may_vote = is_serving
            && self
                .election
                .list
                .has_electors(&list.addresses, &list.holders)
            && self.check_versions().is_ok();
        let reply = match request {
            Request::Grants(from) => {
                let page = handover::page(self.elector.grants(), self.election.serves, from);
                return Some(Reply::Grants(page));
            }
            Request::Progress => return is_serving.then_some(Reply::Serving),
            Request::Presence => {
                return (self.resigned_until <= now.monotonic).then_some(Reply::Present);
            }
            Request::Prepare(ballot) if may_vote => self.election.prepare(ballot),
            Request::Accept(proposal)
                if self.has_kept_slots() && self.adds_older_elector(&proposal) =>
            {
                return None;
            }
            Request::Accept(proposal) if may_vote && is_valid_list(&proposal.addresses) => {
                self.election.accept(proposal)
            }
            Request::Prepare(_) | Request::Accept(_) => return None,
        };
        self.store(now);
        Some(reply)
    }

    fn replied(&mut self, sender: &Sender, elector: SocketAddr, reply: Reply, now: Time) {
        let (list, at) = (&self.election.list, now.monotonic);
        if reply != Reply::Present && !list.holders.admits(elector, NodeId::of(sender.key)) {
            return;
        }
        match reply {
            Reply::Grants(page) => {
                let handover = self.change.handover.as_mut();
                let next = handover.and_then(|it| it.received(elector, &sender.name, page, at));
                if let Some(request) = next {
                    self.request(elector, request);
                }
            }
            Reply::Serving if list.addresses.contains(&elector) => {
                self.change.serving.insert(sender.name.clone());
                if self.election.is_handing_over && self.change.serving.len() >= list.majority() {
                    self.election.is_handing_over = false;
                    self.changed = true;
                    self.owner.repeat_claim(at);
                    self.store(now);
                }
            }
            vote => {
                let chosen = self.change.proposer.as_mut().and_then(|proposer| {
                    proposer.replied(elector, &sender.name, vote, &mut self.rng, at)
                });
                if let Some(chosen) = chosen {
                    let next = list.followed_by(chosen.addresses, chosen.holders);
                    self.adopt(&next, now);
                }
            }
        }
    }
}
