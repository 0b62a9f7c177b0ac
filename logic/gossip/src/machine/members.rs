//! The list of members for display, updated for the nodes that changed.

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
        self.end_rest_if_busy(now);
        for name in std::mem::take(&mut self.outdated) {
            let mut member = self.member(&name, now);
            self.track_outage(&name, member.as_mut(), now);
            match member {
                Some(member) => self.members.insert(name, member),
                None => self.members.remove(&name),
            };
        }
        if std::mem::take(&mut self.changed) {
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

    pub(super) fn is_running(&self, record: &Record) -> bool {
        self.members
            .get(&record.node.name)
            .is_some_and(|member| member.state != Liveness::Down)
    }

    /// `None` if the node is unknown or forgotten.
    fn member(&self, name: &str, now: Time) -> Option<Member> {
        let (record, (state, since)) = match self.records.get(name) {
            Some(own) if name == self.settings.name => (own, (Liveness::Alive, Duration::ZERO)),
            Some(record) => {
                let state = self.swim.state(name_hash(name));
                (record, state.unwrap_or((Liveness::Down, now.monotonic)))
            }
            None => (
                self.restored.get(name)?,
                (Liveness::Suspect, Duration::ZERO),
            ),
        };
        (!record.forgotten).then(|| Member {
            node: record.node.clone(),
            state,
            since,
            down_since: None,
            slot: record.slot,
            address: record.address,
            reach: record.reach(),
            is_in_site: self.nat.is_in_site(record.address),
            supports_roaming: record.supports_roaming(),
            session: record.session,
            key: Some(record.key).filter(|key| *key != PublicKey::default()),
        })
    }
}
