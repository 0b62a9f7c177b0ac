//! Keeps three electors until the operator chooses some, and passes the seat of a reinstalled host
//! on to its new installation. In an automatic list, the seat of a node that stays down passes on
//! too.
//!
//! In each round, `fill_seats` looks for a better list and proposes it like a command would.

use super::Machine;
use crate::interface::Time;
use crate::record::Record;

impl Machine {
    /// Whether the nodes choose the electors: they have chosen the list in force, or this node may
    /// add to the single configured elector.
    pub(super) fn has_automatic_electors(&self) -> bool {
        let list = &self.election.list;
        list.holders.is_automatic
            || (list.is_single_configured() && self.settings.has_automatic_electors)
    }

    /// Proposes a better list, if there is one: an automatic list is completed to three electors,
    /// and in the operator's list successors get the vacant seats. Only an elector that has the
    /// grants proposes, or the new installation that awaits the seat of its predecessor.
    pub(super) fn fill_seats(&mut self, now: Time) {
        // If removals have left no majority that could accept a proposal, this forces a list.
        self.advance_recovery(now);
        if self.is_serving() {
            self.remove_nameless_owners(now);
        } else if !self.seats().awaits_seat_of_predecessor() {
            return;
        }
        let next = if self.has_automatic_electors() {
            self.seats()
                .completed_list()
                .or_else(|| self.seats().list_without_absentee(self.settings.grace, now))
        } else {
            self.seats().list_with_successors()
        };
        let Some((addresses, holders)) = next else {
            return;
        };
        // Releases without roaming know electors only by their addresses, and would ignore the
        // holders of the new list.
        if !self.roster.member_records().all(Record::supports_roaming) {
            return;
        }
        // A refusal needs no report, because the next round tries again.
        if self.check_electors(&addresses, now).is_ok() {
            self.propose(addresses, holders, now);
        }
    }

    /// Proposes a list without this node, if it has a seat in an automatic list. For a while, this
    /// node then does not answer a proposer that wants to add it as an elector.
    pub(super) fn resign(&mut self, now: Time) {
        if !self.election.list.holders.is_automatic {
            return;
        }
        self.change.resign(now);
        if self.is_elector() {
            let own = self.roster.own().id();
            let addresses = self
                .seats()
                .best_electors(|record| record.id() != own && self.roster.is_running(record));
            let holders = self.seats().automatic_holders(&addresses);
            self.propose(addresses, holders, now);
        }
    }
}
