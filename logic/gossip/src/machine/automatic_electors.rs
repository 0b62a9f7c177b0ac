//! Maintains three electors until the operator chooses them, and transfers a reinstalled host's
//! seat to its new installation. In an automatic list, a node that stays down also loses its seat
//! to another node.
//!
//! In each round, `fill_seats` looks for a better list and proposes it just as a command would.

use super::Machine;
use crate::interface::Time;

impl Machine {
    /// Whether the nodes choose the electors: either they chose the current list, or this node is
    /// allowed to add to the single configured elector.
    pub(super) fn has_automatic_electors(&self) -> bool {
        let list = &self.election.list;
        list.holders.is_automatic
            || (list.is_single_configured() && self.settings.has_automatic_electors)
    }

    /// Proposes a better list, if there is one. An automatic list is filled up to three electors;
    /// in an operator's list, vacant seats go to their successors. Only an elector that has the
    /// grants proposes, or a new installation that is waiting for its predecessor's seat.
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
        // No need to report a refusal: the next round tries again.
        if self.check_electors(&addresses, now).is_ok() {
            self.propose(addresses, holders, now);
        }
    }

    /// If this node has a seat in an automatic list, proposes a list without it. For a while
    /// afterwards, this node ignores proposers that want to add it as an elector.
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
