//! The electors in force: whether they are available, long before the claim of this node depends on it, and whether they can change.

use std::net::SocketAddr;

use super::Machine;
use crate::election::is_valid_list;
use crate::interface::{Electors, Refusal, Time};
use crate::node::Reach;
use crate::record::Record;

impl Machine {
    /// See [`crate::Gossip::electors`].
    pub fn electors(&self, now: Time) -> Electors {
        let election = &self.election;
        let seats = || {
            election
                .list
                .addresses
                .iter()
                .map(|seat| (self.locate(*seat), self.holder(*seat)))
        };
        let missing = seats().filter(|(_, holder)| !holder.is_some_and(|it| self.is_running(it)));
        Electors {
            list: election.list.clone(),
            nodes: seats()
                .map(|(address, holder)| (address, holder.map(|it| it.node.name.clone())))
                .collect(),
            are_automatic: self.has_automatic_electors(),
            missing: missing.map(|(address, _)| address).collect(),
            is_confirmation_overdue: self.owner.is_confirmation_overdue(now.monotonic),
            keep_own_slot: self.owner.is_kept(),
            includes_this_node: self.is_elector(),
            is_proposing: self.change.proposer.is_some(),
            is_handing_over: election.is_handing_over,
            is_edit_ignored: election.written != self.settings.written_electors,
        }
    }

    /// See [`crate::Gossip::has_electors`].
    pub fn has_electors(&self, addresses: &[SocketAddr]) -> bool {
        self.election
            .list
            .has_electors(addresses, &self.holders_at(addresses))
    }

    /// See [`crate::Gossip::check_electors`].
    pub fn check_electors(&self, addresses: &[SocketAddr], now: Time) -> Result<(), Refusal> {
        self.check_versions()?;
        let (electors, missing) = (self.electors(now), self.check_candidates(addresses)?);
        let is_new = |address: &SocketAddr| !electors.missing.contains(address);
        if electors.is_proposing || electors.is_handing_over {
            Err(Refusal::InProgress)
        } else if !electors.have_majority() {
            Err(Refusal::NoMajority(electors.missing))
        } else if 2 * missing.len() >= addresses.len() || missing.iter().any(is_new) {
            Err(Refusal::AbsentElectors(missing))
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

    /// Checks that all members, also absent ones, can change electors and keys.
    pub(super) fn check_versions(&self) -> Result<(), Refusal> {
        self.check_members(Record::follows_commands)
    }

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
