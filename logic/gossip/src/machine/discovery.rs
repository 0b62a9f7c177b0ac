//! Peer discovery: contacts electors and known nodes, exchanges records, and follows changes of this node's addresses.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use rand::RngExt;

use super::Machine;
use super::families::joined_address;
use super::name_owners::{Sender, is_accepted, is_moderately_ahead};
use super::renames::Successor;
use crate::interface::{Settings, Time};
use crate::node::Reach;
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

impl Machine {
    /// Runs once a second, except during a rest: refreshes the members and sends a digest to a random one.
    pub(super) fn round(&mut self, now: Time) {
        self.next_round = now.monotonic + ROUND_INTERVAL.mul_f64(self.rng.random_range(0.9..1.1));
        self.refresh(now);
        self.check_owners(now);
        self.nat_round(now);
        self.fill_seats(now);
        if now.monotonic > RESTORED_RECORD_TIMEOUT {
            self.adopt_restored();
        }
        let suspects = self.swim.suspects();
        if !suspects.is_empty() {
            let (identity, incarnation) = suspects[self.rng.random_range(0..suspects.len())];
            let message = Message::Suspected {
                identity,
                incarnation,
            };
            self.send(identity.addr, &message);
        }
        let active = self.swim.active();
        if !active.is_empty() && self.rest.is_digest_due() {
            let to = active[self.rng.random_range(0..active.len())];
            self.send(to, &self.records.digest());
        }
    }

    /// Keeps the restored records that no peer has confirmed: these nodes are down, but not forgotten.
    fn adopt_restored(&mut self) {
        for (name, record) in std::mem::take(&mut self.restored) {
            self.records.insert(record);
            self.names.insert(name_hash(&name), name.clone());
            self.outdated.insert(name);
        }
    }

    pub(super) fn send_updates(&mut self) {
        if self.swim.active().is_empty() {
            return;
        }
        let Some(updates) = self.records.next_updates(UPDATE_FANOUT) else {
            return;
        };
        for _ in 0..UPDATE_FANOUT {
            let active = self.swim.active();
            let to = active[self.rng.random_range(0..active.len())];
            self.send(to, &updates);
        }
    }

    /// Sends this node's record to all nodes that it knew before the restart. If its WireGuard key is new, they cannot reach its pods
    /// until they have the record, for which gossip needs several rounds.
    pub(super) fn announce_tunnel_keys(&mut self) {
        if self.settings.tunnel_keys.is_none() {
            return;
        }
        let update = Message::Updates(vec![self.records.own().clone()]);
        let known = self.restored.values().filter(|known| !known.forgotten);
        for address in known.map(|known| known.address).collect::<Vec<_>>() {
            self.send(address, &update);
        }
    }

    /// Contacts some absent nodes, and the absent electors: all of them while this node has no peers, otherwise one at a time.
    pub(super) fn discover(&mut self, now: Time) {
        let is_alone = self.swim.active().is_empty();
        self.discovery_attempts = if is_alone {
            self.discovery_attempts + 1
        } else {
            0
        };
        let pause = if is_alone {
            Duration::from_millis(500) * (1 << self.discovery_attempts.min(5))
        } else {
            MAX_DISCOVERY_PAUSE
        };
        let pause = pause.min(MAX_DISCOVERY_PAUSE);
        self.next_discovery = now.monotonic + pause.mul_f64(self.rng.random_range(0.8..1.2));
        for address in self.contacts(is_alone) {
            self.send(address, &self.records.digest());
            let known = self
                .records
                .others()
                .find(|record| record.address == address && !record.forgotten);
            if let Some(id) = known.map(|record| name_hash(&record.node.name)) {
                let messages = self.swim.announce(id, now.monotonic);
                self.send_swim(messages);
            }
        }
    }

    fn contacts(&mut self, is_alone: bool) -> Vec<SocketAddr> {
        let own = self.records.own().address;
        let seats = self.election.list.addresses.iter();
        let mut missing: Vec<SocketAddr> = seats.map(|seat| self.locate(*seat)).collect();
        let is_absent =
            |elector: &SocketAddr| *elector != own && !self.swim.active().contains(elector);
        // A name in the configuration may lead to the new address of an elector.
        if is_alone || missing.iter().any(is_absent) {
            missing.extend(&self.settings.electors);
            missing.sort_unstable();
            missing.dedup();
        }
        missing.retain(is_absent);
        if !is_alone && !missing.is_empty() {
            missing = vec![missing[self.rng.random_range(0..missing.len())]];
        }
        // The electors may be unreachable or replaced, and a node that seems down may not know this one's new address.
        let known: Vec<SocketAddr> = self
            .member_records()
            .skip(1)
            .filter(|known| known.reach() != Reach::Hidden && (is_alone || !self.is_running(known)))
            .map(|known| known.address)
            .collect();
        for _ in 0..known.len().min(2) {
            missing.push(known[self.rng.random_range(0..known.len())]);
        }
        missing.extend(self.probation.map(|probation| probation.previous_address));
        missing
    }

    /// Stores a received record if it is valid and newer than the known one; returns whether it was.
    pub(super) fn record_received(
        &mut self,
        record: Record,
        is_down: bool,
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
            let tombstone = record.tombstone();
            let is_new = self.records.is_newer(&tombstone) && record.is_signed();
            if is_new {
                self.store_record(tombstone, true, now);
            }
            return is_new;
        }
        let is_new = self.is_newer(&record, sender, now) && self.is_authentic(&record, sender, now);
        if is_new {
            if !record.forgotten {
                self.follow_rename(Successor::of(&record), now);
            }
            self.store_record(record, is_down, now);
        }
        is_new
    }

    fn store_record(&mut self, record: Record, is_down: bool, now: Time) {
        self.follow_holder(&record);
        let former = self
            .known_record(&record.node.name)
            .map(|known| (known.address, known.local_address()));
        if former.is_some_and(|former| former != (record.address, record.local_address())) {
            self.checked.remove(&record.node.name);
        }
        self.restored.remove(&record.node.name);
        let (name, forgotten, session) =
            (record.node.name.clone(), record.forgotten, record.session);
        let id = name_hash(&name);
        let identity = Identity {
            generation: record.generation,
            id,
            addr: record.address,
        };
        self.records.insert(record);
        self.follow_site(&name, former, now);
        self.names.insert(id, name.clone());
        self.outdated.insert(name.clone());
        self.records_store_due
            .get_or_insert(now.monotonic + RECORDS_STORE_INTERVAL);
        if forgotten && self.elector.forget(&name, session) {
            self.store(now);
        }
        let messages = self.swim.add(identity, is_down || forgotten, now.monotonic);
        self.send_swim(messages);
        // The first member is needed before the next round.
        if self.swim.active().is_empty() {
            self.refresh(now);
        }
    }

    fn refresh(&mut self, now: Time) {
        for id in self.swim.refresh(now.monotonic) {
            self.outdated.extend(self.names.get(&id).cloned());
        }
    }

    /// Reacts to a record of this node that another process has created.
    fn merge_own_record(&mut self, record: &Record, now: Time) {
        let own = self.records.own();
        let is_own_key = record.key == own.key && record.instance == own.instance;
        // A different key at the same address is that of an earlier installation of this node.
        let is_same_host =
            record.local_address() == own.local_address() && record.reach() == own.reach();
        let is_newer = record.stamp() > own.stamp();
        if !record.is_signed() {
            return;
        }
        if !is_own_key && !record.forgotten && !is_same_host {
            self.duplicate_reported(record.local_address(), now);
            return;
        }
        if !is_newer || !(is_own_key || is_moderately_ahead(record, now)) {
            return;
        }
        // This node was forgotten while it runs, was reinstalled, or its disk was restored from a backup: start a new session.
        let session = record.session.saturating_add(1);
        self.session = session;
        // Peers ignore an identity that is older than the one they know. SWIM would increase the generation in single steps.
        let old = self.swim.identity();
        let known = record.generation.max(old.generation);
        let identity = Identity {
            generation: session.max(known.saturating_add(1)),
            ..old
        };
        let messages = self.swim.change_identity(identity, now.monotonic);
        self.send_swim(messages);
        self.owner.forgotten(session, now.monotonic);
        let version = self.settings.first_version;
        self.change_own(|own| (own.session, own.version) = (session, version));
        self.store(now);
    }

    /// Removes a node permanently by publishing a tombstone.
    pub(super) fn forget(&mut self, name: &str, now: Time) {
        if name == self.settings.name {
            return;
        }
        let record = self.records.get(name).or_else(|| self.restored.get(name));
        if let Some(tombstone) = record
            .filter(|record| !record.forgotten)
            .map(Record::tombstone)
        {
            self.store_record(tombstone, true, now);
            self.records.schedule_update(name.to_owned());
        }
    }

    /// Sends this node's tombstone to all peers, twice because it cannot be repeated later.
    pub(super) fn retire(&mut self, now: Time) {
        self.owner.lose("the node leaves", now.monotonic);
        self.claim = self.owner.state(now.monotonic);
        self.store(now);
        let tombstone = Message::Updates(vec![self.records.own().tombstone()]);
        let peers = self.members.values().map(|member| member.address);
        for peer in peers.collect::<Vec<_>>().repeat(2) {
            self.send(peer, &tombstone);
        }
        (self.has_left, self.changed) = (true, true);
    }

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
        self.change_own(|own| (own.node.endpoints, own.address) = (endpoints, address));
        self.bind_seats();
        self.take_own_seats();
        self.store(now);
    }
}

/// The address in the record of a node; unspecified without endpoints.
pub(super) fn gossip_address(settings: &Settings, id: NodeId) -> SocketAddr {
    // No router translates IPv6, so there is no public address to discover.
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
