//! Queries about the electors in force: whether they are available, which the operator should learn long before the
//! claim of this node depends on it, and whether a command may change them.
//!
//! A *seat* is an address in the list of electors. Its *holder* is the node that votes for it, and may have moved to
//! another address.

use std::net::SocketAddr;

use super::Machine;
use crate::election::is_valid_list;
use crate::interface::{Electors, Refusal, Time};
use crate::node::Reach;
use crate::record::Record;

impl Machine {
    /// The electors in force, with their current addresses and their availability.
    pub fn electors(&self, now: Time) -> Electors {
        let election = &self.election;
        let mut nodes = Vec::new();
        let mut missing = Vec::new();
        for seat in election.list.addresses.iter().copied() {
            let address = self.locate(seat);
            let holder = self.holder(seat);
            nodes.push((address, holder.map(|record| record.node.name.clone())));
            if !holder.is_some_and(|record| self.is_running(record)) {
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
            is_proposing: self.change.proposer.is_some(),
            is_handing_over: election.is_handing_over,
            // The start copies the configured text into `election.written`, unless it ignores the edit.
            is_edit_ignored: election.written != self.settings.written_electors,
        }
    }

    /// Whether the nodes at these addresses are the electors in force.
    pub fn has_electors(&self, addresses: &[SocketAddr]) -> bool {
        self.election
            .list
            .has_electors(addresses, &self.holders_at(addresses))
    }

    /// Checks that a change to the electors at these addresses can complete, and leaves a cluster that works.
    pub fn check_electors(&self, addresses: &[SocketAddr], now: Time) -> Result<(), Refusal> {
        self.check_versions()?;
        let absent = self.check_candidates(addresses)?;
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

    /// Checks that these nodes can be a list. Returns those that do not run.
    pub(super) fn check_candidates(
        &self,
        addresses: &[SocketAddr],
    ) -> Result<Vec<SocketAddr>, Refusal> {
        if !is_valid_list(addresses) {
            return Err(Refusal::Count);
        }
        let mut absent = Vec::new();
        for address in addresses {
            match self.member_at(*address) {
                Some(record) if record.reach() == Reach::Hidden => {
                    return Err(Refusal::Hidden(record.node.name.clone()));
                }
                // A new elector of a release before 0.3.0 would break the promise that a grant does not expire.
                Some(record)
                    if !record.is_since_0_3()
                        && !self.has_seat(record.id())
                        && self.has_kept_slots() =>
                {
                    return Err(Refusal::OlderNodes(vec![record.node.name.clone()]));
                }
                Some(record) if self.is_running(record) => {}
                _ => absent.push(*address),
            }
        }
        Ok(absent)
    }

    /// Checks that the release of each member, also of an absent one, can follow a change of the electors or of the
    /// key.
    pub(super) fn check_versions(&self) -> Result<(), Refusal> {
        self.check_members(Record::follows_commands)
    }

    /// Checks that the release of each member is recent enough; the refusal names the other members.
    pub(super) fn check_members(&self, is_recent: impl Fn(&Record) -> bool) -> Result<(), Refusal> {
        let older = self.member_records().filter(|record| !is_recent(record));
        let older: Vec<String> = older.map(|record| record.node.name.clone()).collect();
        if older.is_empty() {
            Ok(())
        } else {
            Err(Refusal::OlderNodes(older))
        }
    }

    pub(super) fn is_elector(&self) -> bool {
        self.has_seat(self.records.own().id())
    }

    /// Whether this node may grant slots and vote.
    pub(super) fn is_serving(&self) -> bool {
        self.is_elector() && self.election.has_grants()
    }
}
