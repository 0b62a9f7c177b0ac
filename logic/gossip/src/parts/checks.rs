//! Checks whether a node still answers when another node uses its name or removes it. An answer
//! ends the check. After [`RELEASE_TIME`] without an answer, the node counts as *gone*.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::roster::Roster;
use super::sender::Sender;
use crate::interface::Time;
use crate::record::Record;

/// If a node has not answered for this time, it may be removed, or another key may use its name.
const RELEASE_TIME: Duration = Duration::from_secs(5);
/// How long to wait for an answer from a node that is already known to be down, when a host with a
/// token wants to replace it.
const ANSWER_TIME: Duration = Duration::from_secs(1);
/// How long a [`LivenessCheck`] and its result last.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct LivenessChecks {
    by_name: BTreeMap<String, LivenessCheck>,
}

#[derive(Clone, Copy, Debug)]
struct LivenessCheck {
    since: Duration,
    /// Address of another process that has the node's key. It is a clone if the node answers.
    pretender: Option<SocketAddr>,
}

impl LivenessChecks {
    /// Begins a check unless one is running; returns whether it did.
    pub fn begin(&mut self, name: &str, now: Time) -> bool {
        if self.by_name.contains_key(name) {
            return false;
        }
        let check = LivenessCheck {
            since: now.monotonic,
            pretender: None,
        };
        self.by_name.insert(name.to_owned(), check);
        true
    }

    /// Notes that another process has the key of a node that is being checked.
    pub fn note_pretender(&mut self, name: &str, address: SocketAddr) {
        if let Some(check) = self.by_name.get_mut(name) {
            check.pretender = Some(address);
        }
    }

    /// Ends the check of the `known` node if the sender's message proves that it is running.
    /// Returns the address of the pretender, if any, which is thereby shown to be a clone. If the
    /// message answers a ping, `pinged` is the ping's send time in seconds on the monotonic clock.
    pub fn note_answer(
        &mut self,
        known: &Record,
        sender: &Sender,
        pinged: Option<u64>,
    ) -> Option<SocketAddr> {
        let LivenessCheck { since, pretender } = *self.by_name.get(&sender.name)?;
        if known.key != sender.key {
            return None;
        }
        if pretender.is_some() {
            // The known process must be running at the same time as the pretender. Otherwise a
            // delayed datagram could make a host that merely moved look like a clone.
            let is_fresh_pong = pinged.is_some_and(|second| second >= since.as_secs());
            if known.session != sender.session || !is_fresh_pong {
                return None;
            }
        }
        self.by_name.remove(&sender.name);
        pretender
    }

    pub fn cancel(&mut self, name: &str) {
        self.by_name.remove(name);
    }

    pub fn expire(&mut self, now: Time) {
        self.by_name
            .retain(|_, check| now.monotonic.saturating_sub(check.since) < CHECK_TIMEOUT);
    }

    pub fn checked_names(&self) -> Vec<String> {
        self.by_name.keys().cloned().collect()
    }

    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub fn is_gone(&self, name: &str, now: Time) -> bool {
        self.by_name
            .get(name)
            .is_some_and(|check| check.is_over(now))
    }

    /// Whether a member that is being checked is down or has failed to answer. `None` while that is
    /// still undecided.
    pub fn is_silent(&self, record: &Record, roster: &Roster, now: Time) -> Option<bool> {
        match self.by_name.get(&record.node.name) {
            // An answer has ended the check.
            None => Some(false),
            Some(check) if check.is_over(now) => Some(true),
            Some(check) => {
                let has_had_time = now.monotonic >= check.since + ANSWER_TIME;
                (has_had_time && !roster.is_running(record)).then_some(true)
            }
        }
    }
}

impl LivenessCheck {
    /// Whether the node has had `RELEASE_TIME` to answer. An answer would have removed the check,
    /// so this means that the node is gone.
    fn is_over(&self, now: Time) -> bool {
        now.monotonic.saturating_sub(self.since) >= RELEASE_TIME
    }
}
