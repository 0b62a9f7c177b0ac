//! The state machine without encryption: combines failure detection, records, grants and this node's claim.

mod automatic_electors;
mod discovery;
mod elector_change;
mod electors;
mod families;
mod grants;
mod key_rotation;
mod members;
mod name_conflicts;
mod name_owners;
mod nat;
mod recovery;
mod removal;
mod renames;
mod rest;
mod seats;
mod start;
mod succession;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rand::rngs::SmallRng;

use crate::claim::{Claim, ClaimState};
use crate::election::Election;
use crate::elector::Elector;
use crate::interface::{
    Arrival, Input, Member, Output, PersistentState, RotationProgress, Settings, Time,
};
use crate::keyring::{Keyring, Phase};
use crate::node::{Liveness, Reach};
use crate::owner::{ElectorMessages, Owner};
use crate::record::{Record, name_hash};
use crate::record_store::RecordStore;
use crate::removals::Removals;
use crate::seal::{Opened, Rejected};
use crate::signature::PrivateKey;
use crate::swim::{Swim, SwimMessages};
use crate::wire::{ClaimRequest, KeyMessage, Message, Summary};
use elector_change::Change;
use grants::owned_slots;
use key_rotation::Coordinator;
use name_conflicts::{Duplicate, Probation};
use name_owners::{Check, Sender, is_accepted};
use nat::Nat;
use recovery::Recovery;

/// Interval between two rounds of updates.
const UPDATE_INTERVAL: Duration = Duration::from_millis(200);

/// See the module.
#[derive(Debug)]
pub struct Machine {
    settings: Settings,
    instance: u64,
    private_key: PrivateKey,
    session: u64,
    swim: Swim,
    records: RecordStore,
    /// Stored records of the previous process that no peer has confirmed yet.
    restored: BTreeMap<String, Record>,
    removals: Removals,
    /// See [`Member::down_since`].
    down_since: BTreeMap<String, u64>,
    arrival: Arrival,
    /// Whether this process has taken a configured seat without any state, as the electors of a new cluster do.
    is_founder: bool,
    recovery: Option<Recovery>,
    elector: Elector,
    election: Election,
    change: Change,
    /// Until when this node takes no seat.
    resigned_until: Duration,
    nat: Nat,
    rest: rest::Rest,
    keyring: Keyring,
    coordinator: Option<Coordinator>,
    rotation_progress: RotationProgress,
    owner: Owner,
    rng: SmallRng,
    /// Cache of the members for display.
    members: BTreeMap<String, Member>,
    /// Names whose entry in `members` is outdated.
    outdated: BTreeSet<String>,
    /// Node names by [`name_hash`].
    names: HashMap<u64, String>,
    next_round: Duration,
    next_updates: Duration,
    next_discovery: Duration,
    /// Nodes that are being checked because another node uses their name or removes them.
    checked: BTreeMap<String, Check>,
    /// When another process with the name of a known node may be informed again.
    next_duplicate_notice: Duration,
    discovery_attempts: u32,
    /// When changed records must be stored, although nothing else changed.
    records_store_due: Option<Duration>,
    claim: ClaimState,
    has_left: bool,
    duplicate: Option<Duplicate>,
    probation: Option<Probation>,
    malformed: u64,
    wrong_sender: u64,
    /// Messages from this node to itself: it may be an elector for its own claim.
    to_self: VecDeque<Message>,
    outputs: Vec<Output>,
    changed: bool,
}

impl Machine {
    /// Session number of this process, see [`PersistentState::session`].
    pub fn session(&self) -> u64 {
        self.session
    }

    /// Signs this node's datagrams.
    pub fn private_key(&self) -> &PrivateKey {
        &self.private_key
    }

    /// This node's record.
    pub fn record(&self) -> &Record {
        self.records.own()
    }

    /// See [`crate::Gossip::handle`]. Encrypted datagrams are rejected; [`Machine::receive`] takes their payload.
    pub fn handle(&mut self, input: Input, now: Time) -> Vec<Output> {
        match input {
            Input::Datagram { .. } => self.malformed += 1,
            Input::Tick => {}
            Input::Flush => {
                if self.records_store_due.is_some() {
                    self.store(now);
                }
            }
            Input::SetElectors(electors) => {
                if self.election.list.number == 0 {
                    self.owner.set_electors(electors.clone());
                    self.election.list.set_addresses(&electors);
                    self.take_own_seats();
                }
                self.settings.electors = electors;
                self.next_discovery = now.monotonic;
            }
            Input::ChangeElectors(electors) => {
                let holders = self.holders_at(&electors);
                self.propose(electors, holders, now);
            }
            Input::ForceElectors(electors) => self.force(electors, now),
            Input::Resign => self.resign(now),
            Input::SetPublicAddress(address) => self.set_public_address(address, now),
            Input::RotateKey(key, absent) => self.rotate_key(key, absent, now),
            Input::Retire => {
                self.announce_departure();
                self.retire(now);
            }
            Input::SetConfirmed(names) => self.set_confirmed(names, now),
            Input::SetEndpoints(endpoints) => self.set_endpoints(endpoints, now),
            Input::SetPodCidrs(cidrs) => {
                self.change_own(|own| own.node.pod_cidrs = cidrs);
            }
            Input::SetTunnelKeys(keys) => {
                self.change_own(|own| own.node.tunnel_keys = keys);
            }
            Input::Forget(name) => self.expel(&name, now),
            Input::Examine(newcomer) => self.examine(&newcomer, now),
            Input::Admit(newcomer) => {
                self.admit(&newcomer, now);
                self.serve_family(&newcomer, now);
            }
            Input::Leave => {
                let messages = self.swim.leave(now.monotonic);
                self.send_swim(messages);
                self.has_left = true;
            }
        }
        self.advance(now);
        self.finish(now)
    }

    /// Processes a decrypted datagram.
    pub fn receive(&mut self, from: SocketAddr, datagram: Opened, now: Time) -> Vec<Output> {
        let sender = Sender {
            address: from,
            name: datagram.sender,
            session: datagram.session,
            key: datagram.key,
        };
        if self.removals.contains(sender.key) {
            self.wrong_sender += 1;
            self.notify_removed(from, sender.key, now);
            return self.finish(now);
        }
        if !self.may_use_name(&sender.name, sender.key, now) {
            self.wrong_sender += 1;
            self.notify_duplicate(from, &sender.name, now);
            return self.finish(now);
        }
        self.follow_reinstallation(&sender, now);
        self.owner_answered(&sender, None, now);
        self.heard_from(&sender, now);
        match Message::decode_with_summary(&datagram.payload) {
            Ok((message, summary)) if !self.has_left => {
                self.process_with_summary(&sender, message, summary, now);
            }
            Ok(_) => {}
            Err(_) => self.malformed += 1,
        }
        self.advance(now);
        self.finish(now)
    }

    /// Processes the rejection of an authentic datagram. It may reveal that two nodes have the same name.
    pub fn rejected(&mut self, from: SocketAddr, rejected: &Rejected, now: Time) -> Vec<Output> {
        match rejected {
            Rejected::DuplicateName => self.duplicate_heard(from, now),
            Rejected::EndedSession(name) => self.notify_duplicate(from, name, now),
            _ => {}
        }
        self.finish(now)
    }

    /// See [`crate::Gossip::next_tick`].
    pub fn next_tick(&self) -> Duration {
        if self.has_left {
            return Duration::MAX;
        }
        let updates = if self.has_updates() {
            self.next_updates
        } else {
            Duration::MAX
        };
        [
            self.next_round,
            updates,
            self.next_discovery,
            self.owner.next_tick(),
            self.next_change_tick(),
            self.coordinator.as_ref().map_or(Duration::MAX, |it| it.due),
            self.records_store_due.unwrap_or(Duration::MAX),
            self.swim.next_tick().unwrap_or(Duration::MAX),
        ]
        .into_iter()
        .fold(Duration::MAX, Duration::min)
    }

    /// See [`crate::Gossip::nodes`].
    pub fn nodes(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// See [`crate::Gossip::claim`].
    pub fn claim(&self) -> ClaimState {
        self.claim
    }

    /// See [`crate::Gossip::may_assign_addresses`].
    pub fn may_assign_addresses(&self, now: Time) -> bool {
        !self.may_be_clone() && self.owner.may_assign_addresses(now.monotonic)
    }

    /// Number of messages that were sent in the name of another node.
    pub fn wrong_sender(&self) -> u64 {
        self.wrong_sender
    }

    /// Number of malformed messages.
    pub fn malformed(&self) -> u64 {
        self.malformed
    }

    fn process_with_summary(
        &mut self,
        sender: &Sender,
        message: Message,
        summary: Summary,
        now: Time,
    ) {
        match &message {
            Message::Digest { .. } => {
                self.process(sender, message, now);
                self.has_same_number(sender, summary.number);
                if self.has_other_removals(sender, summary) {
                    self.exchange_removals(sender);
                }
            }
            // A node that had the new key before it knew of a removal would pass the key to the removed node.
            Message::Key(KeyMessage { step, .. })
                if step.phase != Phase::Complete && self.has_other_removals(sender, summary) =>
            {
                self.exchange_removals(sender);
            }
            _ => self.process(sender, message, now),
        }
    }

    fn process(&mut self, sender: &Sender, message: Message, now: Time) {
        match message {
            Message::Swim(body) => match self.swim.receive(&body, now) {
                Some(messages) => self.send_swim(messages),
                None => self.malformed += 1,
            },
            Message::Suspected {
                identity,
                incarnation,
            } => {
                let messages = self.swim.refute(identity, incarnation, now.monotonic);
                self.send_swim(messages);
            }
            Message::Updates(records) => {
                for record in records {
                    self.notice_predecessor(&record, now);
                    let name = record.node.name.clone();
                    if self.record_received(record, false, sender, now) {
                        self.records.schedule_update(name);
                    }
                }
            }
            Message::Digest { own, buckets } => {
                // The answer is larger than the digest. It goes to the authenticated address of the sender, so that a replayed
                // datagram with a forged source address cannot direct it to another host.
                let address = own.address;
                self.test_source(&own, sender, now);
                if sender.name == own.node.name && is_accepted(&own, sender, now) {
                    self.record_received(*own, false, sender, now);
                    let differing = self.records.differing(&buckets);
                    self.answer_digest(address, differing, true);
                } else {
                    self.malformed += 1;
                }
            }
            Message::Records {
                records,
                wanted,
                more,
            } => {
                let mut has_new = false;
                for (record, is_down) in records {
                    self.notice_predecessor(&record, now);
                    has_new |= self.record_received(record, is_down, sender, now);
                }
                // As for a digest, the answer goes to the authenticated address.
                let record = self.records.get(&sender.name);
                let Some(address) = record.map(|record| record.address) else {
                    return;
                };
                self.answer_digest(address, wanted, false);
                if more && has_new {
                    self.send(address, &self.records.digest());
                }
            }
            Message::Cloned { original } => self.original_reported(original, now),
            Message::Ping(challenge) => self.ping_received(sender, challenge, now),
            Message::Pong(challenge) => self.pong_received(sender, challenge, now),
            Message::Claim(claim) => self.claim_received(sender, 0, claim, now),
            Message::Answer { of, granted } => self.answer_received(sender, 0, &of, granted, now),
            Message::List(message) => self.list_message(sender, message, now),
            Message::Key(message) => self.key_message(sender, &message, now),
            Message::Removals {
                removals,
                wants_reply,
            } => {
                self.merge_removals(&removals, now);
                if wants_reply {
                    self.reply_with_removals(sender);
                }
            }
            Message::Release {
                instance,
                slot,
                attempt,
            } => {
                let claim = Claim { slot, attempt };
                if self
                    .elector
                    .release(&sender.name, instance, sender.key, claim)
                {
                    self.store(now);
                }
            }
        }
    }

    fn answer_received(
        &mut self,
        sender: &Sender,
        number: u64,
        of: &ClaimRequest,
        granted: bool,
        now: Time,
    ) {
        if number == self.election.list.number && self.answers_for(of.elector, sender, now) {
            let messages = self
                .owner
                .answered(&sender.name, of, granted, now.monotonic);
            self.send_to_electors(messages, now);
        }
    }

    /// Where answers go: to the authenticated address of the sender, if it is known.
    fn address_of(&self, sender: &Sender) -> SocketAddr {
        let record = self.records.get(&sender.name);
        record.map_or(sender.address, |record| record.address)
    }

    /// Performs everything that is due.
    fn advance(&mut self, now: Time) {
        if self.has_left {
            return;
        }
        let at = now.monotonic;
        self.expire_conflicts(now);
        let messages = self.swim.tick(at);
        self.send_swim(messages);
        if self.next_round <= at {
            self.round(now);
            self.begin_rest_if_idle(now);
        }
        if self.records.has_updates() && self.next_updates <= at {
            self.next_updates = at + UPDATE_INTERVAL;
            self.send_updates();
        }
        if self.next_discovery <= at {
            self.discover(now);
        }
        self.advance_rotation(now);
        // A claim may be sent to this node itself, and its answer may lead to the next claim.
        loop {
            self.advance_change(now);
            let owned = || {
                let records = self.records.others().chain(self.restored.values());
                owned_slots(records, &self.removals, &self.swim)
            };
            let messages = self.owner.tick(owned, at);
            self.send_to_electors(messages, now);
            let Some(message) = self.to_self.pop_front() else {
                break;
            };
            let own = self.records.own();
            let sender = Sender {
                address: own.address,
                name: own.node.name.clone(),
                session: own.session,
                key: own.key,
            };
            self.process(&sender, message, now);
        }
        if self.records_store_due.is_some_and(|due| due <= at) {
            self.store(now);
        }
        self.publish_claim();
        let claim = self.owner.state(at);
        self.changed |= claim != self.claim;
        self.claim = claim;
    }

    fn publish_claim(&mut self) {
        let generation = self.swim.identity().generation;
        let slot = self.owner.claim().map(|claim| claim.slot);
        self.change_own(|own| {
            if own.slot != slot {
                // These are the CIDRs of the previous slot. The driver passes in the new ones.
                own.node.pod_cidrs.clear();
            }
            (own.generation, own.slot) = (generation, slot);
        });
    }

    fn change_own(&mut self, change: impl FnOnce(&mut Record)) {
        if self.records.change_own(change) {
            self.outdated.insert(self.settings.name.clone());
        }
    }

    /// The local address of a node behind NAT may also be that of a node in another site.
    fn is_self(&self, address: SocketAddr) -> bool {
        let own = self.records.own();
        address == own.address
            || self.is_local(address)
                && match own.reach() {
                    Reach::Local if own.address == own.local_address() => true,
                    Reach::Local | Reach::Public(_) => self
                        .member_records()
                        .all(|record| record.address != address),
                    Reach::Hidden => false,
                }
    }

    fn is_local(&self, address: SocketAddr) -> bool {
        address.port() == self.settings.listen_port
            && self.settings.endpoints.contains(&address.ip())
    }

    fn answer_digest(&mut self, to: SocketAddr, mask: u64, request: bool) {
        let swim = &self.swim;
        let is_down = |name: &str| {
            swim.state(name_hash(name))
                .is_some_and(|(state, _)| state == Liveness::Down)
        };
        for message in self.records.answer(mask, request, is_down, &mut self.rng) {
            self.send(to, &message);
        }
    }

    fn send(&mut self, to: SocketAddr, message: &Message) {
        if self.is_self(to) {
            self.to_self.push_back(message.clone());
        } else {
            let route = self.nat.shortcut(to).unwrap_or_else(|| self.route(to));
            self.transmit(route, to.ip(), message);
        }
    }

    fn transmit(&mut self, to: SocketAddr, receiver: IpAddr, message: &Message) {
        let summary = Summary {
            number: self.election.list.number,
            removals: self.removals.hash(),
        };
        if let Ok(bytes) = message.encode_with(summary) {
            self.outputs.push(Output::Send {
                to,
                receiver,
                bytes,
                requires_store: message.requires_store(),
            });
        }
    }

    fn send_swim(&mut self, messages: SwimMessages) {
        for (to, body) in messages {
            self.send(to, &Message::Swim(body));
        }
    }

    /// Stores the owner's state before the messages that depend on it.
    fn send_to_electors(&mut self, messages: ElectorMessages, now: Time) {
        if self.owner.take_needs_store() {
            self.store(now);
        }
        for (to, message) in messages {
            self.send(
                self.locate(to),
                &message.under_list(self.election.list.number),
            );
        }
    }

    fn store(&mut self, now: Time) {
        self.records_store_due = None;
        let process_start = now.wall.as_micros() as i64 - now.monotonic.as_micros() as i64;
        let confirmed = self.owner.confirmed_at().map(|at| process_start + at);
        let known = self
            .records
            .others()
            .chain(self.restored.values())
            .cloned()
            .collect();
        let previous_address = self.probation.map(|probation| probation.previous_address);
        self.outputs.push(Output::Store(Box::new(PersistentState {
            name: Some(self.settings.name.clone()),
            address: previous_address.or(Some(self.records.own().local_address())),
            instance: self.instance,
            private_key: Some(self.private_key.clone()),
            session: self.session,
            claim: self.owner.claim(),
            last_attempt: self.owner.last_attempt(),
            last_majority_wall: confirmed.and_then(|at| u64::try_from(at / 1000).ok()),
            electors: self.election.list.addresses.clone(),
            grants: self.elector.grants().cloned().collect(),
            known,
            election: self.election.clone(),
            rotation: self.keyring.rotation().cloned(),
            discovered_address: self.settings.reach.public(),
            site: self.nat.site(),
            is_claim_kept: self.owner.is_kept(),
            arrival: self.arrival,
            former_slot: self.owner.former_slot(),
            removals: self.removals.iter().copied().collect(),
            down_since: self.down_since.clone(),
        })));
    }
}
