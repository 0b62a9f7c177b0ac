//! Queries about the current electors: whether a command may change them, and whether they are
//! available. The operator should hear about an outage long before it affects this node's claim.

use std::net::SocketAddr;

use super::Machine;
use crate::interface::{Electors, Refusal, Time};

impl Machine {
    /// The current electors, with their addresses and availability.
    pub fn electors(&self, now: Time) -> Electors {
        let election = &self.election;
        let mut nodes = Vec::new();
        let mut missing = Vec::new();
        for seat in election.list.addresses.iter().copied() {
            let address = self.locate(seat);
            let holder = self.seats().holder(seat);
            nodes.push((address, holder.map(|record| record.node.name.clone())));
            if !holder.is_some_and(|record| self.roster.is_running(record)) {
                missing.push(address);
            }
        }
        Electors {
            list: election.list.clone(),
            nodes,
            are_automatic: self.has_automatic_electors(),
            missing,
            is_confirmation_overdue: self.owner.is_confirmation_overdue(now.monotonic),
            keep_own_slot: self.owner.is_kept(),
            includes_this_node: self.is_elector(),
            is_proposing: self.change.is_proposing(),
            is_handing_over: election.is_handing_over,
            // Startup copies the configured text into `election.written`, unless it ignores the
            // edit.
            is_edit_ignored: election.written != self.settings.written_electors,
        }
    }

    /// Whether the nodes at these addresses are the current electors.
    pub fn has_electors(&self, addresses: &[SocketAddr]) -> bool {
        self.election
            .list
            .has_electors(addresses, &self.roster.holders_at(addresses))
    }

    /// Checks that a change to the electors at these addresses can complete and leaves a working
    /// cluster.
    pub fn check_electors(&self, addresses: &[SocketAddr], now: Time) -> Result<(), Refusal> {
        let absent = self.seats().check_candidates(addresses)?;
        let current = self.electors(now);
        let lacks_majority = 2 * absent.len() >= addresses.len();
        // An absent elector may keep its seat, but no absent node may get one.
        let adds_absent_node = absent
            .iter()
            .any(|address| !current.missing.contains(address));
        if current.is_proposing || current.is_handing_over {
            Err(Refusal::InProgress)
        } else if !current.have_majority() {
            Err(Refusal::NoMajority(current.missing))
        } else if lacks_majority || adds_absent_node {
            Err(Refusal::AbsentElectors(absent))
        } else {
            Ok(())
        }
    }

    /// Checks that the other nodes can do without this one: it has no seat, isn't about to get one,
    /// and isn't handing over its grants. A node that is alone doesn't need this check.
    pub fn check_retirement(&self, now: Time) -> Result<(), Refusal> {
        if self.is_elector() {
            return Err(Refusal::Elector);
        }
        let list = &self.election.list;
        let had_seat = list.holders.includes(self.roster.own().id())
            || list.previous.iter().any(|seat| self.is_self(*seat));
        if self.change.is_nominated(now) || (had_seat && self.election.is_handing_over) {
            return Err(Refusal::InProgress);
        }
        Ok(())
    }

    pub(super) fn is_elector(&self) -> bool {
        self.seats().has_seat(self.roster.own().id())
    }

    /// Whether this node may grant slots and vote.
    pub(super) fn is_serving(&self) -> bool {
        self.is_elector() && self.election.has_grants()
    }
}
