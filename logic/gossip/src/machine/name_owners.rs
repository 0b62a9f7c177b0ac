//! Decides who may speak for a node. A name belongs to the first key that used it and, if several
//! hosts share that key, to the first of those hosts, until that node is gone.
//!
//! This node starts a [check](crate::parts::checks) when another key uses a known name, a *clone*
//! uses a known key at another address, or a tombstone arrives for a name. The check asks the known
//! node for a signed answer once a second. An answer ends the check, and the newcomer stays
//! rejected. The `check_*` methods return the verdict so far, and start the check if necessary.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::Machine;
use crate::interface::Time;
use crate::node::Reach;
use crate::parts::sender::Sender;
use crate::record::{Record, name_hash};
use crate::seal::Header;
use crate::signature::PublicKey;
use crate::transit::{Lane, NodeId, is_transit};
use crate::wire::Message;

/// For this long after startup, a node lets the electors decide who owns a name, because it may
/// have received forged records before the real ones.
const JOIN_TIME: Duration = Duration::from_secs(60);

impl Machine {
    /// Returns whether a datagram may be processed, meaning that its sender isn't a clone of a
    /// running node. A clone's datagram must not even end the original's session.
    pub fn check_source(&mut self, from: SocketAddr, header: Header<'_>, now: Time) -> bool {
        // These sources aren't among the sender's endpoints, so comparing addresses would mistake
        // the real node for a clone.
        if self.is_usual_nat_source(header.sender, from) || is_transit(from) {
            return true;
        }
        let may_be_clone = self.check_clone(header, &[from.ip()], from, now);
        !may_be_clone
    }

    /// Whether the named node is behind NAT, and its router is expected to send from this address.
    fn is_usual_nat_source(&self, name: &str, from: SocketAddr) -> bool {
        let Some(known) = self.roster.known_record(name) else {
            return false;
        };
        match known.reach() {
            Reach::Local => false,
            Reach::Public(public) => public == from.ip(),
            Reach::Hidden => {
                let verified = self.nat.verified_address(known.address);
                // A hidden node doesn't publish its source address, so accept any source until the
                // node has answered a ping at one.
                verified.is_none_or(|source| source == from)
            }
        }
    }

    /// Returns whether a process has the name and key of a node that may still be running at
    /// another address. If so, the process becomes the pretender in a check of that node.
    /// `endpoints` are the process's own addresses, and `address` is where it can be reached.
    fn check_clone(
        &mut self,
        process: Header<'_>,
        endpoints: &[IpAddr],
        address: SocketAddr,
        now: Time,
    ) -> bool {
        let Some(known) = self.roster.known_record(process.sender) else {
            return false;
        };
        let is_other_process =
            known.key == process.key && !known.forgotten && known.session != process.session;
        // The process is on the known host if all its addresses belong to that host, or if it has
        // the host's local gossip address.
        let is_same_host = endpoints.iter().all(|ip| known.node.endpoints.contains(ip))
            || endpoints.contains(&known.local_address().ip());
        if !is_other_process || is_same_host || self.swim.is_down(name_hash(process.sender)) {
            return false;
        }
        let is_gone = self.check_gone(process.sender, now);
        self.checks.note_pretender(process.sender, address);
        !is_gone
    }

    /// Returns whether the node with this key may use the name. It may if the name is unused,
    /// already belongs to this key, or belongs to a node that is gone.
    pub(super) fn check_name(&mut self, name: &str, key: PublicKey, now: Time) -> bool {
        let Some(known) = self.roster.known_record(name) else {
            return true;
        };
        if known.key.admits(key) || known.forgotten {
            return true;
        }
        self.check_gone(name, now)
    }

    /// Ends the check of a node whose message proves that it is running, and notifies its clone.
    /// See `LivenessChecks::note_answer` for `pinged`.
    pub(super) fn end_check(&mut self, sender: &Sender, pinged: Option<u64>, now: Time) {
        let Some(known) = self.roster.known_record(&sender.name) else {
            return;
        };
        let original = known.local_address();
        let clone = self.checks.note_answer(known, sender, pinged);
        if let Some(clone) = clone {
            self.send_notice(clone, &Message::Cloned { original }, now);
        }
    }

    /// Whether a node has stopped answering. The first call for a node starts the check. We can't
    /// rely on failure detection here, because other members can report any node as down or
    /// replaced.
    fn check_gone(&mut self, name: &str, now: Time) -> bool {
        // We know that we're running.
        if name == self.settings.name {
            return false;
        }
        self.begin_check(name, now);
        self.checks.is_gone(name, now)
    }

    /// Begins a check of the named node, unless one is running.
    pub(super) fn begin_check(&mut self, name: &str, now: Time) {
        let is_new = self.checks.begin(name, now);
        if is_new {
            self.request_answer(name, now);
        }
    }

    /// Repeats the requests to nodes that are being checked. Called once a second.
    pub(super) fn repeat_checks(&mut self, now: Time) {
        self.checks.expire(now);
        for name in self.checks.checked_names() {
            self.request_answer(&name, now);
        }
    }

    /// Pings the known node with this name. Its signed answer proves that it is still running.
    fn request_answer(&mut self, name: &str, now: Time) {
        let Some(known) = self.roster.known_record(name) else {
            return;
        };
        let to = known.address;
        // The receiver would record an unfamiliar address in the ping as a sighting. Use its
        // transit address to avoid that.
        let transit_address = SocketAddr::new(known.id().address(Lane::ANY), to.port());
        let ping = self.ping(known.id(), transit_address, now);
        self.send(to, &ping);
    }

    /// Whether a record is newer than the known one. If two nodes use one name, the electors decide
    /// for nodes that have just joined.
    pub(super) fn is_newer(&self, record: &Record, sender: &Sender, now: Time) -> bool {
        // A tombstone from the state file overrides any older versions that peers may still have.
        if self.roster.has_restored_tombstone_for(record) {
            return false;
        }
        let known = self.roster.gossiped().get(&record.node.name);
        let is_other_node = known.is_some_and(|known| known.key != record.key);
        self.roster.gossiped().is_newer(record)
            || (is_other_node && self.is_decided_by(sender, now))
    }

    /// Returns whether a record was signed by the node that it describes, and may replace the known
    /// one. May begin a check of the known node.
    pub(super) fn authenticate(&mut self, record: &Record, sender: &Sender, now: Time) -> bool {
        let is_permitted = self.check_replacement(record, sender, now);
        let is_authentic = is_permitted && record.is_signed();
        if !is_authentic {
            tracing::debug!(node = record.node.name, ?sender, "rejected a node's record");
        }
        is_authentic
    }

    /// Returns whether a record may replace the known one with its name, if its signature is valid.
    fn check_replacement(&mut self, record: &Record, sender: &Sender, now: Time) -> bool {
        let name = &record.node.name;
        if self.removals.contains(record.key) {
            // For a removed node, accept only its tombstone, and only if no other node has taken
            // the name.
            let is_successor = |known: &Record| known.key != record.key && !known.forgotten;
            return record.forgotten && !self.roster.known_record(name).is_some_and(is_successor);
        }
        if record.forgotten {
            // The signature does not cover `forgotten`, so any member can make a tombstone.
            let is_from_node_itself = sender.name == *name && sender.key == record.key;
            if is_from_node_itself {
                return true;
            }
            return self.check_gone(name, now);
        }
        let may_use_name = self.check_name(name, record.key, now);
        if !may_use_name && !self.is_decided_by(sender, now) {
            return false;
        }
        let process = Header {
            sender: name,
            session: record.session,
            key: record.key,
        };
        let may_be_clone = self.check_clone(process, &record.node.endpoints, record.address, now);
        !may_be_clone
    }

    /// Whether this node defers to the sender on which key owns a name. It does if the sender is an
    /// elector, and this node isn't one and has only just started.
    fn is_decided_by(&self, sender: &Sender, now: Time) -> bool {
        let list = &self.election.list;
        let id = NodeId::of(sender.key);
        // The holder of a seat may not be known yet.
        let is_at_seat =
            list.addresses.contains(&sender.address) && list.holders.admits(sender.address, id);
        let is_sender_elector = self.seats().has_seat(id) || is_at_seat;
        now.monotonic < JOIN_TIME && is_sender_elector && !self.is_elector()
    }
}
