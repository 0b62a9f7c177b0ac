//! Forces a new list of electors on a cluster that has lost its majority. The new electors rebuild
//! the grants from the records, and owners stop assigning addresses until their claims are
//! confirmed under the new list.
//!
//! The operator forces a list either with a command, or by removing or replacing so many electors
//! that the rest no longer form a majority.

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

/// How long a node that has replaced an elector waits for concurrent removals, and for a member
/// that can take over.
const RECOVERY_TIME: Duration = Duration::from_secs(60);

/// An elector that this node removed or replaced. Only this node checks whether the majority is
/// lost. If the nodes that learn of it later did too, each could force a list on its own side of a
/// partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Recovery {
    elector: NodeId,
    until: Duration,
}

impl Machine {
    /// Checks that the nodes at these addresses can form a forced list. All of them must be
    /// running.
    pub fn check_forced_electors(&self, addresses: &[SocketAddr]) -> Result<(), Refusal> {
        let absent = self.seats().check_candidates(addresses)?;
        if absent.is_empty() {
            Ok(())
        } else {
            Err(Refusal::AbsentElectors(absent))
        }
    }

    /// Makes the nodes at these addresses the electors, without the consent of the current ones.
    pub(super) fn force(&mut self, addresses: Vec<SocketAddr>, now: Time) {
        let holders = self.roster.holders_at(&addresses);
        self.force_holders(addresses, holders, now);
    }

    /// Records that this node removed or replaced a node. If that node has a seat, the following
    /// rounds check whether the majority is lost.
    pub(super) fn begin_recovery(&mut self, elector: NodeId, now: Time) {
        if self.seats().has_seat(elector) {
            let until = now.monotonic + RECOVERY_TIME;
            self.recovery = Some(Recovery { elector, until });
            self.advance_recovery(now);
        }
    }

    /// Forces a list if the electors left after a removal or replacement don't form a majority.
    pub(super) fn advance_recovery(&mut self, now: Time) {
        let Some(Recovery { elector, until }) = self.recovery else {
            return;
        };
        // If the lost elector has no seat, another list has already taken over.
        if now.monotonic > until || !self.seats().has_seat(elector) {
            self.recovery = None;
            return;
        }
        // The recovery stays pending, because a concurrent removal may still take the majority
        // away.
        if self.seats().has_majority_without(elector) {
            return;
        }
        let addresses = self.seats().electors_after_loss(elector);
        if let Err(refusal) = self.check_forced_electors(&addresses) {
            // The next round tries again.
            tracing::debug!(%refusal, "the lost electors cannot be replaced yet");
            return;
        }
        let holders = Holders {
            is_automatic: self.election.list.may_be_automatic(),
            ..self.roster.holders_at(&addresses)
        };
        self.recovery = None;
        self.force_holders(addresses, holders, now);
    }

    /// Adopts a list that overrides the current one. Other nodes find out through the list number
    /// in digests and claims.
    fn force_holders(&mut self, addresses: Vec<SocketAddr>, holders: Holders, now: Time) {
        let random = self.rng.next_u64();
        let list = self.election.list.overridden_by(addresses, holders, random);
        self.adopt(&list, now);
    }

    /// Builds a grant for every published slot, even if its owner is down. If two nodes publish the
    /// same slot, a running node wins.
    pub(super) fn grants_from_records(&self) -> Vec<Grant> {
        let mut records: Vec<&Record> = self.roster.member_records().collect();
        // Keep the first record for each slot. Running nodes sort first, and among them the latest
        // session.
        records.sort_by_key(|record| {
            let is_down = !self.roster.is_running(record);
            (record.slot, is_down, Reverse(record.session))
        });
        records.dedup_by_key(|record| record.slot);
        let grant = |record: &Record| {
            Some(Grant {
                slot: record.slot?,
                owner: record.node.name.clone(),
                instance: record.instance,
                session: record.session,
                // Records don't include the attempt. Owners count from 1, so the owner's next claim
                // will be newer than this grant.
                attempt: 0,
                key: record.key,
                // Mark the grant as kept, because an absent owner may rely on a promise from the
                // lost electors. An outdated owner never got a promise.
                is_kept: self.settings.keeps_slots && !record.is_outdated(),
            })
        };
        records.into_iter().filter_map(grant).collect()
    }
}
