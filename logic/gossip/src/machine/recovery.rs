//! A forced list of electors, for a cluster whose majority is lost. The new electors rebuild the grants from the records, and all owners
//! assign no address until they have a confirmation under the new list.

use std::cmp::Reverse;
use std::net::SocketAddr;

use rand::Rng;

use super::Machine;
use crate::claim::Grant;
use crate::interface::{Refusal, Time};
use crate::record::Record;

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
            })
        };
        records.into_iter().filter_map(grant).collect()
    }
}
