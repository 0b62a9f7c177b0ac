//! Who may speak for a node: the first key that used its name, and of several hosts with this key the first one, until the node is gone.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::Machine;
use crate::interface::Time;
use crate::limits::{MAX_CLOCK_SKEW, is_plausible_session};
use crate::node::{Liveness, Reach};
use crate::record::{Record, name_hash};
use crate::seal::Header;
use crate::signature::PublicKey;
use crate::transit::{self, Lane, NodeId, is_transit};
use crate::wire::Message;

/// If a node has not answered for this time, it may be removed, or another key may use its name.
const RELEASE_TIME: Duration = Duration::from_secs(5);
/// The same for a node that is known to be down, and that a token replaces.
const ANSWER_TIME: Duration = Duration::from_secs(1);
/// How long the result of such a check is valid.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// After its start, a node may have received forged records before the real ones.
const JOIN_TIME: Duration = Duration::from_secs(60);

/// A test whether a node still answers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Check {
    since: Duration,
    /// Address of a process that has the node's key.
    pretender: Option<SocketAddr>,
}

impl Check {
    fn is_over(&self, now: Time) -> bool {
        now.monotonic.saturating_sub(self.since) >= RELEASE_TIME
    }
}

/// The member that sent a message.
#[derive(Clone, Debug)]
pub(super) struct Sender {
    /// Source address of the datagram.
    pub address: SocketAddr,
    pub name: String,
    pub session: u64,
    pub key: PublicKey,
}

impl Machine {
    /// Whether a datagram may be processed. That of a clone must not even end the session of the original.
    pub fn admits(&mut self, from: SocketAddr, header: Header<'_>, now: Time) -> bool {
        let is_usual_source =
            self.known_record(header.sender)
                .is_some_and(|known| match known.reach() {
                    Reach::Local => false,
                    Reach::Public(public) => public == from.ip(),
                    Reach::Hidden => self
                        .nat
                        .shortcut(known.address)
                        .is_none_or(|source| source == from),
                });
        is_usual_source || is_transit(from) || !self.is_clone(header, &[from.ip()], from, now)
    }

    /// Whether a process has the name and the key of a node that may still run at another address.
    fn is_clone(
        &mut self,
        process: Header<'_>,
        endpoints: &[IpAddr],
        address: SocketAddr,
        now: Time,
    ) -> bool {
        let is_elsewhere = self.known_record(process.sender).is_some_and(|known| {
            known.key == process.key
                && !known.forgotten
                && known.session != process.session
                && !endpoints.iter().all(|ip| known.node.endpoints.contains(ip))
                && !endpoints.contains(&known.local_address().ip())
        });
        let state = self.swim.state(name_hash(process.sender));
        let is_down = state.is_some_and(|(state, _)| state == Liveness::Down);
        if !is_elsewhere || is_down {
            return false;
        }
        let is_gone = self.is_gone(process.sender, now);
        if let Some(check) = self.checked.get_mut(process.sender) {
            check.pretender = Some(address);
        }
        !is_gone
    }

    /// Whether the owner of this key may use the name.
    pub(super) fn may_use_name(&mut self, name: &str, key: PublicKey, now: Time) -> bool {
        let Some(known) = self.known_record(name) else {
            return true;
        };
        if known.key == key {
            return true;
        }
        // A state file of an earlier version has no keys.
        known.key == PublicKey::default() || known.forgotten || self.is_gone(name, now)
    }

    /// The record of the named node, also if it is from before the restart.
    pub(super) fn known_record(&self, name: &str) -> Option<&Record> {
        self.records.get(name).or_else(|| self.restored.get(name))
    }

    /// Ends the check of a node that has sent a message, and informs its clone. `pinged` is the second of the ping that the message answers.
    pub(super) fn owner_answered(&mut self, sender: &Sender, pinged: Option<u64>, now: Time) {
        let Some(&Check { since, pretender }) = self.checked.get(&sender.name) else {
            return;
        };
        // A late datagram of the previous process must not make a clone of a host that has moved.
        let runs_beside = |owner: &Record, pretender: SocketAddr| {
            if owner.supports_roaming() {
                owner.session == sender.session && pinged >= Some(since.as_secs())
            } else {
                pretender != sender.address
            }
        };
        let owner = self.known_record(&sender.name);
        let Some(original) = owner
            .filter(|owner| {
                owner.key == sender.key && pretender.is_none_or(|it| runs_beside(owner, it))
            })
            .map(Record::local_address)
        else {
            return;
        };
        self.checked.remove(&sender.name);
        if let Some(clone) = pretender {
            self.send_notice(clone, &Message::Cloned { original }, now);
        }
    }

    /// Whether a node does not answer any more. The first call for a node starts the check. Failure detection is not sufficient:
    /// other members can report any node as down, or as replaced.
    fn is_gone(&mut self, name: &str, now: Time) -> bool {
        if name == self.settings.name {
            return false;
        }
        self.begin_check(name, now);
        self.checked
            .get(name)
            .is_some_and(|check| check.is_over(now))
    }

    pub(super) fn begin_check(&mut self, name: &str, now: Time) {
        if !self.checked.contains_key(name) {
            let check = Check {
                since: now.monotonic,
                pretender: None,
            };
            self.checked.insert(name.to_owned(), check);
            self.request_answer(name, now);
        }
    }

    /// Whether a member whose check has begun is down or has failed to answer; `None` while that is open.
    pub(super) fn is_silent(&self, record: &Record, now: Time) -> Option<bool> {
        match self.checked.get(&record.node.name) {
            None => Some(false),
            Some(check) if check.is_over(now) => Some(true),
            Some(check) => {
                let has_had_time = now.monotonic >= check.since + ANSWER_TIME;
                (has_had_time && !self.is_running(record)).then_some(true)
            }
        }
    }

    /// Repeats the requests to nodes that are being checked. Called once a second.
    pub(super) fn check_owners(&mut self, now: Time) {
        self.checked
            .retain(|_, check| now.monotonic.saturating_sub(check.since) < CHECK_TIMEOUT);
        let names: Vec<String> = self.checked.keys().cloned().collect();
        for name in names {
            self.request_answer(&name, now);
        }
    }

    /// Requests a signed answer from the node itself: a pong, or from an older version its record.
    fn request_answer(&mut self, name: &str, now: Time) {
        if let Some(known) = self.known_record(name) {
            let request = Message::Records {
                records: Vec::new(),
                wanted: 1 << known.bucket(),
                more: false,
            };
            let (to, id) = (known.address, known.id());
            let ping = self.ping(id, (id.address(Lane::ANY), to.port()).into(), now);
            self.send(
                to,
                if known.supports_roaming() {
                    &ping
                } else {
                    &request
                },
            );
        }
    }

    /// Whether a record is newer than the known one. If two nodes use one name, the electors decide for nodes that have just joined.
    pub(super) fn is_newer(&self, record: &Record, sender: &Sender, now: Time) -> bool {
        let restored = self.restored.get(&record.node.name);
        if restored.is_some_and(|stored| stored.forgotten && stored.stamp() > record.stamp()) {
            return false;
        }
        let known = self.records.get(&record.node.name);
        let is_other_node = known.is_some_and(|known| known.key != record.key);
        self.records.is_newer(record) || (is_other_node && self.is_decided_by(sender, now))
    }

    /// Whether a record was signed by the node that it describes, and may replace the known one.
    pub(super) fn is_authentic(&mut self, record: &Record, sender: &Sender, now: Time) -> bool {
        let name = &record.node.name;
        let is_permitted = if self.removals.contains(record.key) {
            let is_successor = |known: &Record| known.key != record.key && !known.forgotten;
            record.forgotten && !self.known_record(name).is_some_and(is_successor)
        } else if record.forgotten {
            (sender.name == *name && sender.key == record.key) || self.is_gone(name, now)
        } else {
            let process = Header {
                sender: name,
                session: record.session,
                key: record.key,
            };
            (self.may_use_name(name, record.key, now) || self.is_decided_by(sender, now))
                && !self.is_clone(process, &record.node.endpoints, record.address, now)
        };
        let is_authentic = is_permitted && record.is_signed();
        if !is_authentic {
            tracing::debug!(node = name, ?sender, "record rejected");
        }
        is_authentic
    }

    fn is_decided_by(&self, sender: &Sender, now: Time) -> bool {
        let (list, id) = (&self.election.list, NodeId::of(sender.key));
        now.monotonic < JOIN_TIME
            && (self.has_seat(id)
                || list.addresses.contains(&sender.address)
                    && list.holders.admits(sender.address, id))
            && !self.is_elector()
    }
}

/// Whether a received record may be stored. A record that describes its sender must contain the address from which it was sent,
/// so that a node cannot claim the address of another one.
pub(super) fn is_accepted(record: &Record, sender: &Sender, now: Time) -> bool {
    let (source, is_hidden) = (sender.address.ip(), record.reach() == Reach::Hidden);
    let is_own_address = is_hidden
        || record.is_at(source)
        || transit::split(source).is_some_and(|(_, id)| id == record.id());
    let is_well_formed = !is_hidden || record.address.ip() == record.id().address(Lane::ANY);
    let is_accepted = is_well_formed
        && is_plausible(record, now)
        && (record.node.name != sender.name || is_own_address);
    if !is_accepted {
        tracing::debug!(node = record.node.name, ?sender, "record rejected");
    }
    is_accepted
}

/// Whether session and generation are not in the future: they would prevent the node from ever publishing a newer record.
pub(super) fn is_plausible(record: &Record, now: Time) -> bool {
    is_plausible_session(record.session, now.wall)
        && is_plausible_session(record.generation, now.wall)
}

/// Whether this node may continue after a record that another key has signed. Otherwise, a member could advance this node's session
/// so far that peers reject it.
pub(super) fn is_moderately_ahead(record: &Record, now: Time) -> bool {
    let latest = now.wall.saturating_add(MAX_CLOCK_SKEW / 2);
    Duration::from_micros(record.session.max(record.generation)) <= latest
}
