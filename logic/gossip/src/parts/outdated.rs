//! Recognizes the senders whose release is too old to gossip with.
//!
//! A sender's release shows only in the record of its current session. An outdated record that a
//! peer relays, or that the state file holds, doesn't make that peer or a later session of the
//! record's node outdated. Such a record is stored like any other, so that the node's slot stays
//! reserved.

use std::collections::BTreeMap;
use std::time::Duration;

use super::roster::Roster;
use super::sender::Sender;
use crate::interface::Time;
use crate::record::Record;
use crate::wire::Message;

/// How long a node stays listed after its last datagram. Its datagrams can be far apart, because an
/// outdated node considers this node down, and contacts only a few down nodes at a time.
const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub struct OutdatedPeers {
    by_name: BTreeMap<String, OutdatedSession>,
    dropped_datagrams: u64,
}

#[derive(Debug)]
struct OutdatedSession {
    session: u64,
    /// When its last datagram arrived, on the monotonic clock.
    heard: Duration,
}

impl OutdatedPeers {
    /// Whether the sender is outdated, according to its record in the message, its stored record,
    /// or an earlier message of its session.
    pub fn is_outdated(&self, sender: &Sender, message: &Message, roster: &Roster) -> bool {
        let is_noted = self
            .by_name
            .get(&sender.name)
            .is_some_and(|noted| noted.session == sender.session);
        let is_of_sender = |record: &&Record| {
            record.node.name == sender.name
                && record.key == sender.key
                && record.session == sender.session
        };
        let stored = roster.known_record(&sender.name);
        let records = message.records().into_iter().chain(stored);
        is_noted || records.filter(is_of_sender).any(Record::is_outdated)
    }

    /// Records that a datagram was dropped. Returns whether its sender is newly listed.
    pub fn note_datagram(&mut self, sender: &Sender, now: Time) -> bool {
        self.dropped_datagrams += 1;
        self.by_name.retain(|_, noted| noted.is_recent(now));
        let noted = OutdatedSession {
            session: sender.session,
            heard: now.monotonic,
        };
        self.by_name.insert(sender.name.clone(), noted).is_none()
    }

    pub fn dropped_datagrams(&self) -> u64 {
        self.dropped_datagrams
    }

    /// See [`crate::Machine::outdated_peers`].
    pub fn names(&self, roster: &Roster, now: Time) -> Vec<&str> {
        let is_listed = |name: &str, noted: &OutdatedSession| {
            let is_resolved = roster.known_record(name).is_some_and(|record| {
                record.forgotten || (record.session > noted.session && !record.is_outdated())
            });
            noted.is_recent(now) && !is_resolved
        };
        self.by_name
            .iter()
            .filter(|(name, noted)| is_listed(name, noted))
            .map(|(name, _)| name.as_str())
            .collect()
    }
}

impl OutdatedSession {
    fn is_recent(&self, now: Time) -> bool {
        now.monotonic.saturating_sub(self.heard) < TIMEOUT
    }
}
