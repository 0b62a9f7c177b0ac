//! Peer discovery: contacts electors and known nodes, exchanges records, and follows changes of this node's addresses.
//!
//! `discover` sends digests to the nodes that are absent, and `run_round` to a random running one. Their answers, and
//! all updates, end in `merge_record`, which checks each record and passes it to the record store and to failure
//! detection (SWIM). A *tombstone* is a record that marks its node as forgotten, and a *session* is the number of one
//! process of a node.
//!
//! A *restored* record is from the state file, and no peer has sent it since the start. A *digest* has the hashes of
//! all records. A *seat* is an address in the list of electors. A *rest* is the pause between the rounds of an idle
//! node.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use rand::RngExt;

use super::Machine;
use super::families::joined_address;
use super::name_owners::{Sender, is_accepted, is_moderately_ahead};
use super::nat::RecordAddresses;
use super::renames::RenamedProcess;
use crate::interface::{Settings, Time};
use crate::node::{Liveness, Reach};
use crate::record::{Identity, Record, name_hash};
use crate::transit::{Lane, NodeId};
use crate::wire::Message;

/// Interval between two digests, and between two refreshes of the members.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Number of members that receive each update in a round.
const UPDATE_FANOUT: u32 = 3;
/// Minimum interval between writes that are caused by changed records only.
const RECORDS_STORE_INTERVAL: Duration = Duration::from_secs(10);
/// A node known from before the restart is considered down if no peer has confirmed it within this time.
const RESTORED_RECORD_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum pause between two attempts to contact missing electors.
const MAX_DISCOVERY_PAUSE: Duration = Duration::from_secs(10);
/// The pause of a node without peers is this time, doubled for each attempt.
const BASE_DISCOVERY_PAUSE: Duration = Duration::from_millis(500);
/// The doublings after which the pause has exceeded [`MAX_DISCOVERY_PAUSE`].
const MAX_DOUBLINGS: u32 = 5;
/// Number of absent members, other than electors, that each attempt contacts.
const RANDOM_CONTACTS: usize = 2;

impl Machine {
    /// Runs once a second, except during a rest: refreshes the members, performs the periodic work of the other
    /// modules, and sends a digest to a random member.
    pub(super) fn run_round(&mut self, now: Time) {
        let jitter = self.rng.random_range(0.9..1.1);
        self.next_round = now.monotonic + ROUND_INTERVAL.mul_f64(jitter);
        self.refresh_liveness(now);
        self.repeat_checks(now);
        self.run_nat_round(now);
        self.fill_seats(now);
        // The monotonic clock counts from the start of this process.
        if now.monotonic > RESTORED_RECORD_TIMEOUT {
            self.adopt_restored();
        }
        self.notify_random_suspect();
        let active = self.swim.active();
        if !active.is_empty() && self.rest.is_digest_due() {
            let to = active[self.rng.random_range(0..active.len())];
            self.send(to, &self.records.digest());
        }
    }

    /// Tells one suspected member of the suspicion, so that it can refute it.
    fn notify_random_suspect(&mut self) {
        let suspects = self.swim.suspects();
        if suspects.is_empty() {
            return;
        }
        let (identity, incarnation) = suspects[self.rng.random_range(0..suspects.len())];
        let message = Message::Suspected {
            identity,
            incarnation,
        };
        self.send(identity.addr, &message);
    }

    /// Keeps the restored records that no peer has confirmed: these nodes are down, but not forgotten.
    fn adopt_restored(&mut self) {
        for (name, record) in std::mem::take(&mut self.restored) {
            self.records.insert(record);
            self.names.insert(name_hash(&name), name.clone());
            self.outdated.insert(name);
        }
    }

    /// Sends one datagram of recently changed records to [`UPDATE_FANOUT`] random running members.
    pub(super) fn send_updates(&mut self) {
        if self.swim.active().is_empty() {
            return;
        }
        let Some(updates) = self.records.take_updates(UPDATE_FANOUT) else {
            return;
        };
        for _ in 0..UPDATE_FANOUT {
            let active = self.swim.active();
            let to = active[self.rng.random_range(0..active.len())];
            self.send(to, &updates);
        }
    }

    /// Sends this node's record to all nodes that it knew before the restart. If its WireGuard key is new, they cannot
    /// reach its pods until they have the record, for which gossip needs several rounds.
    pub(super) fn send_tunnel_keys(&mut self) {
        if self.settings.tunnel_keys.is_none() {
            return;
        }
        let update = Message::Updates(vec![self.records.own().clone()]);
        let known = self.restored.values().filter(|known| !known.forgotten);
        for address in known.map(|known| known.address).collect::<Vec<_>>() {
            self.send(address, &update);
        }
    }

    /// Contacts some absent nodes, and the absent electors: all of them while this node has no peers, otherwise one at
    /// a time.
    pub(super) fn discover(&mut self, now: Time) {
        self.schedule_discovery(now);
        for address in self.choose_contacts() {
            self.send(address, &self.records.digest());
            // A digest only exchanges records. A node that failure detection has as down also needs a SWIM message to
            // rejoin.
            let known = self
                .records
                .others()
                .find(|record| record.address == address && !record.forgotten);
            if let Some(id) = known.map(|record| name_hash(&record.node.name)) {
                let messages = self.swim.contact_if_down(id, now.monotonic);
                self.send_swim(messages);
            }
        }
    }

    /// Sets the time of the next attempt. A node without peers begins with short pauses.
    fn schedule_discovery(&mut self, now: Time) {
        let pause = if self.is_alone() {
            self.discovery_attempts += 1;
            let doublings = self.discovery_attempts.min(MAX_DOUBLINGS);
            MAX_DISCOVERY_PAUSE.min(BASE_DISCOVERY_PAUSE * (1 << doublings))
        } else {
            self.discovery_attempts = 0;
            MAX_DISCOVERY_PAUSE
        };
        let jitter = self.rng.random_range(0.8..1.2);
        self.next_discovery = now.monotonic + pause.mul_f64(jitter);
    }

    /// Whether failure detection knows no running peer.
    fn is_alone(&self) -> bool {
        self.swim.active().is_empty()
    }

    /// The addresses that one attempt of [`Machine::discover`] contacts.
    fn choose_contacts(&mut self) -> Vec<SocketAddr> {
        let is_alone = self.is_alone();
        let mut contacts = self.absent_electors();
        if !is_alone && !contacts.is_empty() {
            let chosen = contacts[self.rng.random_range(0..contacts.len())];
            contacts = vec![chosen];
        }
        // The electors may be unreachable or replaced, and a node that seems down may not know this one's new address.
        let absent_peers: Vec<SocketAddr> = self
            .peer_records()
            .filter(|peer| peer.reach() != Reach::Hidden && (is_alone || !self.is_running(peer)))
            .map(|peer| peer.address)
            .collect();
        for _ in 0..absent_peers.len().min(RANDOM_CONTACTS) {
            contacts.push(absent_peers[self.rng.random_range(0..absent_peers.len())]);
        }
        // If this node is a clone, the original answers at the previous address.
        if let Some(probation) = self.probation {
            contacts.push(probation.previous_address);
        }
        contacts
    }

    /// The addresses of the other electors at which no running member is known.
    fn absent_electors(&self) -> Vec<SocketAddr> {
        let own = self.records.own().address;
        let is_absent =
            |elector: &SocketAddr| *elector != own && !self.swim.active().contains(elector);
        let seats = self.election.list.addresses.iter();
        let mut electors: Vec<SocketAddr> = seats.map(|seat| self.locate(*seat)).collect();
        // A name in the configuration may lead to the new address of an elector.
        if self.is_alone() || electors.iter().any(is_absent) {
            electors.extend(&self.settings.electors);
            electors.sort_unstable();
            electors.dedup();
        }
        electors.retain(is_absent);
        electors
    }

    /// Stores a received record if it is valid and newer than the known one; returns whether it was. `liveness` is the
    /// sender's opinion of the node.
    pub(super) fn merge_record(
        &mut self,
        record: Record,
        liveness: Liveness,
        sender: &Sender,
        now: Time,
    ) -> bool {
        if !is_accepted(&record, sender, now) {
            return false;
        }
        if record.node.name == self.settings.name {
            self.merge_own_record(&record, now);
            return false;
        }
        if self.is_former_self(&record) {
            // The record has a former name of this node, which is no member any more.
            let tombstone = record.tombstone();
            let is_new = self.records.is_newer(&tombstone) && record.is_signed();
            if is_new {
                self.store_record(tombstone, Liveness::Down, now);
            }
            return is_new;
        }
        if !self.is_newer(&record, sender, now) {
            return false;
        }
        let is_authentic = self.authenticate(&record, sender, now);
        if !is_authentic {
            return false;
        }
        if !record.forgotten {
            self.follow_rename(RenamedProcess::of(&record), now);
        }
        self.store_record(record, liveness, now);
        true
    }

    /// Replaces the record of a peer by a checked one, and updates all that depends on it: seats, addresses behind NAT,
    /// grants and failure detection.
    fn store_record(&mut self, record: Record, liveness: Liveness, now: Time) {
        // This compares the record with the known one, so it precedes the replacement.
        self.follow_holder(&record);
        let name = record.node.name.clone();
        let former_addresses = self.known_record(&name).map(RecordAddresses::of);
        if former_addresses.is_some_and(|former| former != RecordAddresses::of(&record)) {
            // A running check of whether the node answers concerns its former address.
            self.checked.remove(&name);
        }
        let is_tombstone = record.forgotten;
        let session = record.session;
        let identity = Identity {
            generation: record.generation,
            id: name_hash(&name),
            addr: record.address,
        };

        self.restored.remove(&name);
        self.records.insert(record);
        self.follow_site(&name, former_addresses, now);
        self.names.insert(identity.id, name.clone());
        self.outdated.insert(name.clone());
        self.records_store_due
            .get_or_insert(now.monotonic + RECORDS_STORE_INTERVAL);
        if is_tombstone {
            let had_grants = self.elector.forget(&name, session);
            if had_grants {
                self.store(now);
            }
        }

        let liveness = if is_tombstone {
            Liveness::Down
        } else {
            liveness
        };
        let messages = self.swim.add(identity, liveness, now.monotonic);
        self.send_swim(messages);
        // The first member is needed before the next round.
        if self.is_alone() {
            self.refresh_liveness(now);
        }
    }

    /// Reads the results of failure detection, and marks the members whose state has changed as outdated.
    fn refresh_liveness(&mut self, now: Time) {
        for id in self.swim.refresh(now.monotonic) {
            if let Some(name) = self.names.get(&id) {
                self.outdated.insert(name.clone());
            }
        }
    }

    /// Reacts to a record with this node's name, which another process may have created.
    fn merge_own_record(&mut self, record: &Record, now: Time) {
        if !record.is_signed() {
            return;
        }
        let own = self.records.own();
        // The instance is a number that a node draws when it starts without stored state.
        let is_own_installation = record.key == own.key && record.instance == own.instance;
        // A different key at the same address is that of an earlier installation of this node.
        let is_same_host =
            record.local_address() == own.local_address() && record.reach() == own.reach();
        let is_of_other_host = !is_own_installation && !is_same_host;
        if is_of_other_host && !record.forgotten {
            // The peer that has sent the record takes another host for the owner of this node's name.
            self.note_accepted_duplicate(record.local_address(), now);
            return;
        }
        // A stamp is the session and the version of a record.
        let is_newer = record.stamp() > own.stamp();
        // This node outbids the record with a higher session. Peers would reject that session if it were far ahead of the
        // clock, so such a record of another installation is ignored.
        if is_newer && (is_own_installation || is_moderately_ahead(record, now)) {
            // This node was forgotten while it runs, was reinstalled, or its disk was restored from a backup.
            self.start_session_after(record, now);
        }
    }

    /// Continues with a session and a SWIM identity that are newer than those of the record, so that peers accept this
    /// node again.
    fn start_session_after(&mut self, record: &Record, now: Time) {
        let session = record.session.saturating_add(1);
        self.session = session;
        // Peers ignore an identity that is older than the one they know. SWIM would increase the generation in single
        // steps.
        let old = self.swim.identity();
        let known_generation = record.generation.max(old.generation);
        let identity = Identity {
            generation: session.max(known_generation.saturating_add(1)),
            ..old
        };
        let messages = self.swim.change_identity(identity, now.monotonic);
        self.send_swim(messages);
        self.owner.start_session(session, now.monotonic);
        // Each session begins with this version, by which peers recognize the release.
        let version = self.settings.first_version;
        self.change_own(|own| {
            own.session = session;
            own.version = version;
        });
        self.store(now);
    }

    /// Removes a node permanently by publishing a tombstone.
    pub(super) fn forget(&mut self, name: &str, now: Time) {
        if name == self.settings.name {
            return;
        }
        if let Some(record) = self.known_record(name)
            && !record.forgotten
        {
            let tombstone = record.tombstone();
            self.store_record(tombstone, Liveness::Down, now);
            self.records.schedule_update(name.to_owned());
        }
    }

    /// Gives up the slot and falls silent. Sends this node's tombstone to all peers, twice because it cannot be
    /// repeated later.
    pub(super) fn retire(&mut self, now: Time) {
        self.owner.lose("the node leaves", now.monotonic);
        self.claim = self.owner.state(now.monotonic);
        self.store(now);
        let tombstone = Message::Updates(vec![self.records.own().tombstone()]);
        let peers = self.members.values().map(|member| member.address);
        for peer in peers.collect::<Vec<_>>().repeat(2) {
            self.send(peer, &tombstone);
        }
        self.has_left = true;
        self.changed = true;
    }

    /// Applies new underlay addresses. With another first address, which receives gossip, this node may be in another
    /// site.
    pub(super) fn set_endpoints(&mut self, endpoints: Vec<IpAddr>, now: Time) {
        if endpoints.first() != self.settings.endpoints.first() {
            self.leave_site();
        }
        self.settings.endpoints = endpoints;
        self.publish_addresses(now);
    }

    pub(super) fn set_public_address(&mut self, address: IpAddr, now: Time) {
        self.settings.reach = Reach::Public(address);
        self.publish_addresses(now);
    }

    /// Puts the addresses of the settings into this node's record and SWIM identity, and stores them. With a new gossip
    /// address, the peers are contacted at once.
    fn publish_addresses(&mut self, now: Time) {
        let address = gossip_address(&self.settings, self.records.own().id());
        let endpoints = self.settings.endpoints.clone();
        let old = self.swim.identity();
        if old.addr != address {
            let new = Identity {
                addr: address,
                generation: old.generation.saturating_add(1),
                ..old
            };
            let messages = self.swim.change_identity(new, now.monotonic);
            self.send_swim(messages);
            self.next_discovery = now.monotonic;
        }
        self.change_own(|own| {
            own.node.endpoints = endpoints;
            own.address = address;
        });
        // Seats that peers hold by their address alone are bound to their keys first, so that this node takes none of
        // them with its new address.
        self.bind_seats();
        self.take_own_seats();
        self.store(now);
    }
}

/// The gossip address that a node with these settings publishes in its record; unspecified without endpoints. A hidden
/// node publishes its [transit address](crate::transit).
pub(super) fn gossip_address(settings: &Settings, id: NodeId) -> SocketAddr {
    // No router translates IPv6, so there is no public address to discover. `joined_address` is the global IPv6 address
    // of a node that has joined by IPv6.
    if settings.discovers_address
        && let Some(ip) = joined_address(settings)
    {
        return SocketAddr::new(ip, settings.listen_port);
    }
    let ip = match settings.reach {
        Reach::Local => settings
            .endpoints
            .first()
            .copied()
            .unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
        Reach::Public(ip) => ip,
        Reach::Hidden => id.address(Lane::ANY),
    };
    SocketAddr::new(ip, settings.listen_port)
}
