//! The list of members for display. The other modules add the names of changed nodes to `outdated`; at the end of each
//! input, `finish` rebuilds their entries from the records and from failure detection.
//!
//! A *restored* record is from the state file, and no peer has sent it since the start. An *outage* is the time for
//! which a member is down.

use std::time::Duration;

use super::Machine;
use crate::interface::{Member, Output, Time};
use crate::node::Liveness;
use crate::record::{Record, name_hash};
use crate::signature::PublicKey;

/// Outages that begin or end within this time are stored together.
const OUTAGE_STORE_DELAY: Duration = Duration::from_secs(10);

impl Machine {
    /// Updates the members after an input and returns the collected outputs.
    pub(super) fn finish(&mut self, now: Time) -> Vec<Output> {
        self.changed |= !self.outdated.is_empty();
        // An idle node pauses its rounds. This call ends the pause if `changed` is set, so it precedes the reset below.
        self.end_rest_if_busy(now);
        for name in std::mem::take(&mut self.outdated) {
            let mut member = self.member(&name, now);
            self.track_outage(&name, member.as_mut(), now);
            match member {
                Some(member) => self.members.insert(name, member),
                None => self.members.remove(&name),
            };
        }
        if self.changed {
            self.changed = false;
            self.outputs.push(Output::Changed);
        }
        std::mem::take(&mut self.outputs)
    }

    /// Notes since when a member is down. A restored member is a suspect at first, which does not end its outage.
    fn track_outage(&mut self, name: &str, member: Option<&mut Member>, now: Time) {
        let before = self.down_since.get(name).copied();
        match member {
            Some(member) if member.state == Liveness::Down => {
                let since = before.unwrap_or(now.wall.as_secs());
                self.down_since.insert(name.to_owned(), since);
                member.down_since = Some(since);
            }
            Some(_) if self.restored.contains_key(name) => {}
            _ => {
                self.down_since.remove(name);
            }
        }
        if self.down_since.get(name).copied() != before {
            self.records_store_due
                .get_or_insert(now.monotonic + OUTAGE_STORE_DELAY);
        }
    }

    /// The records of all nodes that are not forgotten. This node's is the first.
    pub(super) fn member_records(&self) -> impl Iterator<Item = &Record> {
        let peers = self.records.others().chain(self.restored.values());
        std::iter::once(self.records.own()).chain(peers.filter(|record| !record.forgotten))
    }

    /// The records of all other nodes that are not forgotten.
    pub(super) fn peer_records(&self) -> impl Iterator<Item = &Record> {
        self.member_records().skip(1)
    }

    /// Whether the node is a member that is not down. A suspect counts as running.
    pub(super) fn is_running(&self, record: &Record) -> bool {
        self.members
            .get(&record.node.name)
            .is_some_and(|member| member.state != Liveness::Down)
    }

    /// Builds the entry of a node; `None` if the node is unknown or forgotten.
    fn member(&self, name: &str, now: Time) -> Option<Member> {
        let record = self.known_record(name)?;
        if record.forgotten {
            return None;
        }
        let (state, since) = self.liveness_since(name, now);
        Some(Member {
            node: record.node.clone(),
            state,
            since,
            // `track_outage` fills this in.
            down_since: None,
            slot: record.slot,
            address: record.address,
            reach: record.reach(),
            is_in_site: self.nat.is_in_site(record.address),
            supports_roaming: record.supports_roaming(),
            session: record.session,
            // A record from the state file of an earlier version has the default key, which stands for none.
            key: Some(record.key).filter(|key| *key != PublicKey::default()),
        })
    }

    /// The liveness of a known node, and its start by the monotonic clock.
    fn liveness_since(&self, name: &str, now: Time) -> (Liveness, Duration) {
        if name == self.settings.name {
            return (Liveness::Alive, Duration::ZERO);
        }
        if self.records.get(name).is_none() {
            // The node is only known from the state file.
            return (Liveness::Suspect, Duration::ZERO);
        }
        let detected = self.swim.state(name_hash(name));
        detected.unwrap_or((Liveness::Down, now.monotonic))
    }
}
