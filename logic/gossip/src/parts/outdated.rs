//! Recognizes the senders whose release is too old to gossip with.
//!
//! Only the record of a sender's current session tells which release the sender runs. A peer that
//! merely relays an outdated record is not outdated itself. Nor does an outdated record from an
//! earlier session count against its node, which may have been upgraded since. Outdated records are
//! stored like any others, so that their nodes' slots stay reserved.

use std::collections::BTreeMap;
use std::time::Duration;

use super::roster::Roster;
use super::sender::Sender;
use crate::interface::Time;
use crate::record::Record;
use crate::wire::Message;

/// How long a node is reported as outdated after its last datagram. The datagrams can be far apart,
/// because the outdated node considers this node down, and contacts only a few down nodes at a
/// time.
const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub struct OutdatedPeers {
    by_name: BTreeMap<String, OutdatedSession>,
    dropped_datagrams: u64,
}

#[derive(Debug)]
struct OutdatedSession {
    session: u64,
    /// When the session's last datagram arrived, on the monotonic clock.
    heard: Duration,
}

impl OutdatedPeers {
    /// Whether the sender is outdated. The evidence is the sender's own record, either in the
    /// message or in the roster, or an earlier message from the same session.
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

    /// Records that a datagram from an outdated node was dropped. Returns true if the sender was
    /// not already being reported as outdated.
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
