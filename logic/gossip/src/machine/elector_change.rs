//! Drives a change of electors, in all roles: proposer, old or new elector, and owner.
//!
//! The proposer asks the current electors to choose the next list. Each node that learns of the new
//! list calls `adopt`. The new electors then copy the grants (the *handover*), and all nodes poll
//! them until a majority has the grants. [`crate::election`] implements the rules; this module
//! sends and receives the messages.

use std::net::SocketAddr;

use super::Machine;
use crate::claim::{FenceReason, Grant};
use crate::election::handover;
use crate::election::proposer::Proposer;
use crate::election::{ElectorList, Holders, Reply, Request, is_valid_list};
use crate::elector::Elector;
use crate::interface::Time;
use crate::parts::change::{HandoverProgress, Requests};
use crate::parts::sender::Sender;
use crate::transit::NodeId;
use crate::wire::{ListMessage, Message};

impl Machine {
    /// Starts proposing the next list, replacing any proposal that this node has in progress. An
    /// invalid list is ignored; [`Machine::check_electors`] reports why.
    pub(super) fn propose(&mut self, addresses: Vec<SocketAddr>, holders: Holders, now: Time) {
        if !is_valid_list(&addresses) {
            return;
        }
        let proposer = Proposer::new(
            self.election.list.clone(),
            addresses,
            holders,
            self.election.promised,
            &mut self.rng,
            now.monotonic,
        );
        self.change.propose(proposer);
    }

    /// Sends the requests that are due.
    pub(super) fn advance_change(&mut self, now: Time) {
        self.advance_handover(now);
        let requests = self.change.advance_proposal(now);
        self.send_requests(requests);
        let inquiries = self.change.inquire_progress(&self.election, now);
        self.send_requests(inquiries);
    }

    /// If this node is an elector without the grants, requests them, and starts serving once it has
    /// them.
    fn advance_handover(&mut self, now: Time) {
        if self.election.has_grants() || !self.is_elector() {
            self.change.end_handover();
            return;
        }
        if self.election.list.is_forced() {
            // Nobody hands the grants over to a forced list.
            let grants = self.grants_from_records();
            self.start_serving(grants, now);
            return;
        }
        match self.change.advance_handover(&self.election.list, now) {
            HandoverProgress::Pending(requests) => self.send_requests(requests),
            HandoverProgress::Complete(grants) => self.start_serving(grants, now),
        }
    }

    /// Ends the handover by adopting and storing `grants`, minus any that belong to forgotten or
    /// removed nodes.
    fn start_serving(&mut self, grants: Vec<Grant>, now: Time) {
        self.elector = Elector::new(grants, self.settings.quarantine, now.monotonic);
        for tombstone in self
            .roster
            .gossiped()
            .others()
            .filter(|record| record.forgotten)
        {
            self.elector.forget(&tombstone.node.name, tombstone.session);
        }
        self.release_removed_grants();
        self.election.serves = self.election.list.number;
        self.change.end_handover();
        self.store(now);
    }

    fn send_requests(&mut self, requests: Requests) {
        for (elector, request) in requests {
            self.send_request(elector, request);
        }
    }

    /// Sends a request to an elector, together with the current list.
    fn send_request(&mut self, elector: SocketAddr, request: Request) {
        // A proposed elector is identified by its current address rather than by a seat.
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

    /// Dispatches a message about a numbered list. A request carries its sender's list, which this
    /// node adopts if it is newer. A sender with an older list gets the current list instead of a
    /// reply.
    pub(super) fn handle_list_message(&mut self, sender: &Sender, message: ListMessage, now: Time) {
        match message {
            ListMessage::Current(list) => self.adopt(&list, now),
            ListMessage::Claim { number, claim } => self.handle_claim(sender, number, claim, now),
            ListMessage::Answer {
                number,
                of,
                granted,
            } => self.handle_answer(sender, number, &of, granted, now),
            ListMessage::Request {
                list,
                elector,
                request,
            } => {
                self.adopt(&list, now);
                if list.number != self.election.list.number {
                    self.send_list_if_outdated(sender, list.number);
                    return;
                }
                let reply = self.handle_request(&list, request, now);
                if let Some(reply) = reply {
                    let message = ListMessage::Reply {
                        number: list.number,
                        elector,
                        reply,
                    };
                    self.send(self.roster.address_of(sender), &Message::List(message));
                }
            }
            ListMessage::Reply {
                number,
                elector,
                reply,
            } if number == self.election.list.number => {
                self.handle_reply(sender, elector, reply, now)
            }
            // Ignore replies given under another list.
            ListMessage::Reply { .. } => {}
        }
    }

    /// Sends the current list to a sender that has an older one.
    pub(super) fn send_list_if_outdated(&mut self, sender: &Sender, senders_number: u64) {
        if senders_number < self.election.list.number {
            let message = ListMessage::Current(self.election.list.clone());
            self.send(self.roster.address_of(sender), &Message::List(message));
        }
    }

    /// Switches to `list` if it is newer than the current one: stores it and redirects this node's
    /// claim to the new electors.
    pub(super) fn adopt(&mut self, list: &ElectorList, now: Time) {
        // A forced list rebuilds the grants from the records, so earlier confirmations of the claim
        // no longer count.
        let are_grants_copied = list.has_same_origin(&self.election.list);
        let is_newer = self.election.adopt(list, &self.settings.written_electors);
        if !is_newer {
            return;
        }
        tracing::info!(number = list.number, electors = ?list.addresses, "the electors have changed");
        self.change.restart();
        self.take_own_seats();
        self.outbox.note_change();
        let addresses = list.addresses.clone();
        let messages = self.owner.change_electors(addresses, now.monotonic);
        if !are_grants_copied {
            self.owner.distrust(FenceReason::Recovered, now.monotonic);
        }
        self.store(now);
        self.send_to_electors(messages, now);
    }

    /// Handles a request addressed to this node as an elector, and returns the reply, if any.
    /// `list` is the sender's list, which has the current number.
    fn handle_request(&mut self, list: &ElectorList, request: Request, now: Time) -> Option<Reply> {
        match request {
            Request::Grants(from) => {
                let page = handover::page(self.elector.grants(), self.election.serves, from);
                Some(Reply::Grants(page))
            }
            Request::Progress => self.is_serving().then_some(Reply::Serving),
            Request::Presence => {
                // A resigning elector keeps answering until a list without it is chosen. Otherwise
                // electors that resign together would block each other.
                if self.change.has_resigned(now) && !self.is_elector() {
                    return None;
                }
                self.change.accept_nomination(now);
                Some(Reply::Present)
            }
            Request::Prepare(ballot) => {
                if !self.may_vote(list) {
                    return None;
                }
                let reply = self.election.prepare(ballot);
                self.store(now);
                Some(reply)
            }
            Request::Accept(proposal) => {
                if !self.may_vote(list) || !is_valid_list(&proposal.addresses) {
                    return None;
                }
                let reply = self.election.accept(proposal);
                self.store(now);
                Some(reply)
            }
        }
    }

    /// Whether this node may vote on the list that follows the proposer's.
    fn may_vote(&self, proposers_list: &ElectorList) -> bool {
        // While the operator changes the electors by editing each node's configuration, lists with
        // the same number can differ. Votes on different lists must not add up to a majority.
        let has_same_electors = self
            .election
            .list
            .has_electors(&proposers_list.addresses, &proposers_list.holders);
        self.is_serving() && has_same_electors
    }

    /// Passes a reply for the seat `elector` to the handover or proposal that requested it.
    fn handle_reply(&mut self, sender: &Sender, elector: SocketAddr, reply: Reply, now: Time) {
        let list = &self.election.list;
        // Only the holder may reply for a seat. A proposed elector, which replies `Present`, has no
        // seat yet.
        if reply != Reply::Present && !list.holders.admits(elector, NodeId::of(sender.key)) {
            return;
        }
        match reply {
            Reply::Grants(page) => {
                let next_request = self.change.add_page(elector, &sender.name, page, now);
                if let Some(request) = next_request {
                    self.send_request(elector, request);
                }
            }
            Reply::Serving if list.addresses.contains(&elector) => self.note_serving(sender, now),
            // All other replies concern a proposal. The proposer ignores any that don't match its
            // phase.
            vote => {
                let chosen =
                    self.change
                        .count_vote(elector, &sender.name, vote, &mut self.rng, now);
                if let Some(chosen) = chosen {
                    let next = list.followed_by(chosen.addresses, chosen.holders);
                    self.adopt(&next, now);
                }
            }
        }
    }

    /// Records that an elector has the grants. The handover is complete once a majority has them.
    fn note_serving(&mut self, elector: &Sender, now: Time) {
        let is_majority = self.change.note_serving(&elector.name, &self.election.list);
        if self.election.is_handing_over && is_majority {
            self.election.is_handing_over = false;
            self.outbox.note_change();
            // The new electors ignore claims until they have the grants, so repeat ours right away.
            self.owner.repeat_claim(now.monotonic);
            self.store(now);
        }
    }
}
