//! The electors in force: whether they are available, long before the claim of this node depends on it, and whether they can change.

use std::net::SocketAddr;

use super::Machine;
use crate::election::is_valid_list;
use crate::interface::{Electors, Refusal, Time};
use crate::node::Liveness;

impl Machine {
    /// See [`crate::Gossip::electors`].
    pub fn electors(&self, now: Time) -> Electors {
        let election = &self.election;
        Electors {
            list: election.list.clone(),
            missing: self.missing(&election.list.addresses),
            is_confirmation_overdue: self.owner.is_confirmation_overdue(now.monotonic),
            includes_this_node: self.is_elector(),
            is_proposing: self.change.proposer.is_some(),
            is_handing_over: election.is_handing_over,
            is_edit_ignored: election.written != self.settings.written_electors,
        }
    }

    fn missing(&self, addresses: &[SocketAddr]) -> Vec<SocketAddr> {
        let mut missing = addresses.to_vec();
        for member in self.nodes().filter(|it| it.state != Liveness::Down) {
            missing.retain(|elector| !member.node.endpoints.contains(&elector.ip()));
        }
        missing
    }

    /// See [`crate::Gossip::check_electors`].
    pub fn check_electors(&self, addresses: &[SocketAddr], now: Time) -> Result<(), Refusal> {
        let (electors, missing) = (self.electors(now), self.missing(addresses));
        let is_new = |address: &SocketAddr| !electors.list.addresses.contains(address);
        self.check_versions()?;
        if !is_valid_list(addresses) {
            Err(Refusal::Count)
        } else if electors.is_proposing || electors.is_handing_over {
            Err(Refusal::InProgress)
        } else if !electors.have_majority() {
            Err(Refusal::NoMajority(electors.missing))
        } else if 2 * missing.len() >= addresses.len() || missing.iter().any(is_new) {
            Err(Refusal::AbsentElectors(missing))
        } else {
            Ok(())
        }
    }

    pub(super) fn check_versions(&self) -> Result<(), Refusal> {
        let older = self.older_members();
        if older.is_empty() {
            Ok(())
        } else {
            Err(Refusal::OlderNodes(older))
        }
    }

    /// The names of the members, also absent ones, whose version can change neither electors nor keys.
    pub(super) fn older_members(&self) -> Vec<String> {
        let records = self.records.others().chain(self.restored.values());
        records
            .filter(|record| !record.forgotten && !record.follows_commands())
            .map(|record| record.node.name.clone())
            .collect()
    }

    pub(super) fn is_elector(&self) -> bool {
        let mut electors = self.election.list.addresses.iter();
        electors.any(|elector| self.is_self(*elector))
    }

    /// Whether this node may grant slots and vote.
    pub(super) fn is_serving(&self) -> bool {
        self.is_elector() && self.election.has_grants()
    }
}
