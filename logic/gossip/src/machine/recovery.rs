//! A forced list of electors, for a cluster whose majority is lost. The new electors rebuild the grants from the records, and all owners
//! assign no address until they have a confirmation under the new list.
//!
//! The operator forces a list by a command, or by removing or replacing so many electors that the others are no majority.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::time::Duration;

use rand::Rng;

use super::Machine;
use crate::claim::Grant;
use crate::election::Holders;
use crate::interface::{Refusal, Time};
use crate::record::Record;
use crate::transit::NodeId;

/// How long a node that has replaced an elector waits for concurrent removals, and for a member that can take over.
const RECOVERY_TIME: Duration = Duration::from_secs(60);

/// An elector that this node has removed or replaced. Only this node checks whether the majority is lost: of several that learn of it
/// later, each could force a list on its side of a partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Recovery {
    elector: NodeId,
    until: Duration,
}

impl Machine {
    /// See [`crate::Gossip::check_forced_electors`].
    pub fn check_forced_electors(&self, addresses: &[SocketAddr]) -> Result<(), Refusal> {
        self.check_members(|record| record.supports_roaming() || !self.is_running(record))?;
        let absent = self.check_candidates(addresses)?;
        if absent.is_empty() {
            Ok(())
        } else {
            Err(Refusal::AbsentElectors(absent))
        }
    }

    pub(super) fn force(&mut self, addresses: Vec<SocketAddr>, now: Time) {
        let holders = self.holders_at(&addresses);
        self.force_holders(addresses, holders, now);
    }

    pub(super) fn begin_recovery(&mut self, elector: NodeId, now: Time) {
        if self.has_seat(elector) {
            let until = now.monotonic + RECOVERY_TIME;
            self.recovery = Some(Recovery { elector, until });
            self.advance_recovery(now);
        }
    }

    /// Forces a list if the remaining electors are no majority: those of them that run, or else one other node.
    pub(super) fn advance_recovery(&mut self, now: Time) {
        let Some(Recovery { elector, until }) = self.recovery else {
            return;
        };
        if now.monotonic > until || !self.has_seat(elector) {
            self.recovery = None;
            return;
        }
        let list = &self.election.list;
        let is_lost =
            |seat: &&SocketAddr| list.holders.of(**seat) == Some(elector) || self.is_vacant(**seat);
        let remaining = list.addresses.len() - list.addresses.iter().filter(is_lost).count();
        if remaining >= list.majority() {
            return;
        }
        let survivors = self
            .seated()
            .filter(|record| record.id() != elector && self.is_running(record));
        let mut addresses: Vec<SocketAddr> = survivors.map(|record| record.address).collect();
        if addresses.is_empty() {
            // Another candidate may have just failed.
            let own = self.record().id();
            let best = self.candidates().min_by_key(|record| record.id() != own);
            addresses.extend(best.map(|record| record.address));
        }
        if self.check_forced_electors(&addresses).is_err() {
            return;
        }
        let holders = Holders {
            // Only the first node knows whether a single configured elector would have added others.
            is_automatic: list.holders.is_automatic
                || list.number == 0 && list.addresses.len() == 1,
            ..self.holders_at(&addresses)
        };
        self.recovery = None;
        self.force_holders(addresses, holders, now);
    }

    fn force_holders(&mut self, addresses: Vec<SocketAddr>, holders: Holders, now: Time) {
        let list = self
            .election
            .list
            .overridden_by(addresses, holders, self.rng.next_u64());
        self.adopt(&list, now);
    }

    /// A grant for each published slot, also of nodes that are down. Of two nodes with one slot, a running one keeps it.
    pub(super) fn grants_from_records(&self) -> Vec<Grant> {
        let mut records: Vec<&Record> = self.member_records().collect();
        records.sort_by_key(|record| {
            (
                record.slot,
                !self.is_running(record),
                Reverse(record.session),
            )
        });
        records.dedup_by_key(|record| record.slot);
        let grant = |record: &Record| {
            Some(Grant {
                slot: record.slot?,
                owner: record.node.name.clone(),
                instance: record.instance,
                session: record.session,
                attempt: 0,
                key: record.key,
                // An absent owner may rely on the promise of the lost electors.
                is_kept: self.settings.keeps_slots && record.is_since_0_3(),
            })
        };
        records.into_iter().filter_map(grant).collect()
    }
}
