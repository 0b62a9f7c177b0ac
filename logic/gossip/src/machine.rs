//! The state machine without encryption: combines failure detection, records, grants and this node's claim.
//!
//! An input arrives at [`Machine::handle`] and a decrypted datagram at [`Machine::receive`]. Both change the state,
//! perform the work that is due (`advance`), and return the outputs that were queued on the way (`finish`). A message
//! to this node itself is not sent, but processed within the same call. Each submodule adds the methods for one
//! concern.
//!
//! | term | meaning |
//! |---|---|
//! | record | what a node publishes about itself, signed with its key |
//! | tombstone | a record that marks its node as forgotten |
//! | digest | hashes of all records, by which two nodes find their differences |
//! | slot | the index of a node CIDR; an owner *claims* it, and the electors *grant* it |
//! | seat | an address in the numbered list of electors; its *holder* is the node with a certain key |
//! | session | the number of one process of a node |
//! | round | the periodic work, about once a second |
//! | rest | the pause between the rounds of an idle node |
//! | removal | the permanent exclusion of a node's key from the cluster |
//! | probation | the first seconds of a node that has started at another address, and so may be a clone |
//! | hidden node | a node behind NAT that other sites cannot dial |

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
use crate::keyring::{Keyring, RotationPhase};
use crate::node::{Liveness, Reach};
use crate::owner::{ElectorMessages, Owner};
use crate::record::{Record, name_hash};
use crate::record_store::{AnswerKind, RecordStore};
use crate::removals::Removals;
use crate::seal::{Opened, Rejected};
use crate::signature::PrivateKey;
use crate::swim::{Swim, SwimMessages};
use crate::transit::NodeId;
use crate::wire::{Buckets, ClaimRequest, KeyMessage, Message, Summary};
use elector_change::ElectorChange;
use grants::owned_slots;
use key_rotation::Coordinator;
use name_conflicts::{Duplicate, Probation};
use name_owners::{LivenessCheck, Sender, is_accepted};
use nat::Nat;
use recovery::Recovery;

/// Interval between two rounds of updates.
const UPDATE_INTERVAL: Duration = Duration::from_millis(200);

/// The complete protocol state of one node.
#[derive(Debug)]
pub struct Machine {
    settings: Settings,
    /// See [`PersistentState::instance`].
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
    /// The slots that this node has granted.
    elector: Elector,
    /// The list of electors in force.
    election: Election,
    change: ElectorChange,
    /// Until when this node takes no seat.
    resigned_until: Duration,
    nat: Nat,
    rest: rest::Rest,
    keyring: Keyring,
    coordinator: Option<Coordinator>,
    rotation_progress: RotationProgress,
    /// This node's claim of a slot.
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
    checked: BTreeMap<String, LivenessCheck>,
    /// When the next notice may be sent to a removed node, or to a process with the name of another node.
    next_notice: Duration,
    discovery_attempts: u32,
    /// When changed records must be stored, although nothing else changed.
    records_store_due: Option<Duration>,
    /// The state of `owner` as of the last input.
    claim: ClaimState,
    /// Whether this node has fallen silent: it exits, was removed, or is a clone.
    has_left: bool,
    duplicate: Option<Duplicate>,
    probation: Option<Probation>,
    malformed: u64,
    wrong_sender: u64,
    /// Messages from this node to itself: it may be an elector for its own claim.
    to_self: VecDeque<Message>,
    outputs: Vec<Output>,
    /// Whether the current input has to end with [`Output::Changed`].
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
            Input::SetElectors(electors) => self.set_configured_electors(electors, now),
            Input::ChangeElectors(electors) => {
                let holders = self.holders_at(&electors);
                self.propose(electors, holders, now);
            }
            Input::ForceElectors(electors) => self.force(electors, now),
            Input::Resign => self.resign(now),
            Input::SetPublicAddress(address) => self.set_public_address(address, now),
            Input::RotateKey(key, absent) => self.rotate_key(key, absent, now),
            Input::Retire => {
                self.send_own_removal();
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
        let may_use_name = self.check_name(&sender.name, sender.key, now);
        if !may_use_name {
            self.wrong_sender += 1;
            self.notify_duplicate(from, &sender.name, now);
            return self.finish(now);
        }
        // The sender may use its name. It may have replaced an earlier installation, and its datagram shows that it
        // runs.
        self.follow_reinstallation(&sender, now);
        let time_of_answered_ping = None;
        self.end_check(&sender, time_of_answered_ping, now);
        self.refresh_verified_address(&sender, now);
        match Message::decode_with_summary(&datagram.payload) {
            Ok(_) if self.has_left => {}
            Ok((message, summary)) => self.process_with_summary(&sender, message, summary, now),
            Err(error) => {
                tracing::debug!(node = sender.name, %error, "malformed message");
                self.malformed += 1;
            }
        }
        self.advance(now);
        self.finish(now)
    }

    /// Processes the rejection of an authentic datagram. It may reveal that two nodes have the same name.
    pub fn handle_rejection(
        &mut self,
        from: SocketAddr,
        rejected: &Rejected,
        now: Time,
    ) -> Vec<Output> {
        match rejected {
            Rejected::DuplicateName => self.handle_duplicate_datagram(from, now),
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
            self.coordinator
                .as_ref()
                .map_or(Duration::MAX, |coordinator| coordinator.due),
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

    /// Applies new addresses of the configured electors, and contacts them at once. The list in force follows them only
    /// while it is list 0, the one of the configuration.
    fn set_configured_electors(&mut self, electors: Vec<SocketAddr>, now: Time) {
        if self.election.list.number == 0 {
            self.owner.set_electors(electors.clone());
            self.election.list.set_addresses(&electors);
            self.take_own_seats();
        }
        self.settings.electors = electors;
        self.next_discovery = now.monotonic;
    }

    /// Processes a message, and repairs what its summary shows that one of the two nodes has missed: a list of
    /// electors, or removals.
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
                self.send_list_if_outdated(sender, summary.number);
                if self.has_other_removals(sender, summary) {
                    self.exchange_removals(sender);
                }
            }
            // A node that had the new key before it knew of a removal would pass the key to the removed node. The step
            // is therefore ignored until the removals agree; its sender repeats it.
            Message::Key(KeyMessage { step, .. })
                if step.phase != RotationPhase::Complete
                    && self.has_other_removals(sender, summary) =>
            {
                self.exchange_removals(sender);
            }
            _ => self.process(sender, message, now),
        }
    }

    /// Passes a message to its handler.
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
            Message::Updates(records) => self.handle_updates(sender, records, now),
            Message::Digest { own, buckets } => self.handle_digest(sender, *own, &buckets, now),
            Message::Records {
                records,
                wanted,
                more,
            } => self.handle_records(sender, records, wanted, more, now),
            Message::Cloned { original } => self.handle_clone_notice(original, now),
            Message::Ping(challenge) => self.handle_ping(sender, challenge, now),
            Message::Pong(challenge) => self.handle_pong(sender, challenge, now),
            // Claims and answers without a number belong to list 0, the one of the configuration.
            Message::Claim(claim) => self.handle_claim(sender, 0, claim, now),
            Message::Answer { of, granted } => self.handle_answer(sender, 0, &of, granted, now),
            Message::List(message) => self.handle_list_message(sender, message, now),
            Message::Key(message) => self.handle_key_message(sender, &message, now),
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
                let is_released = self
                    .elector
                    .release(&sender.name, instance, sender.key, claim);
                if is_released {
                    self.store(now);
                }
            }
        }
    }

    /// Stores the records that are new to this node, and forwards them with the next updates.
    fn handle_updates(&mut self, sender: &Sender, records: Vec<Record>, now: Time) {
        for record in records {
            // Any record may reveal that this host was a node before, and has lost its state.
            self.notice_predecessor(&record, now);
            let name = record.node.name.clone();
            let is_new = self.merge_record(record, Liveness::Alive, sender, now);
            if is_new {
                self.records.schedule_update(name);
            }
        }
    }

    /// Stores the sender's own record, and answers with the records of the buckets whose hashes differ.
    fn handle_digest(&mut self, sender: &Sender, record: Record, buckets: &Buckets, now: Time) {
        // The source is pinged even if the record is then rejected for it: the ping tells a sender behind NAT at which
        // address it is seen.
        self.test_source(&record, sender, now);
        if sender.name != record.node.name || !is_accepted(&record, sender, now) {
            self.malformed += 1;
            return;
        }
        // The answer is larger than the digest. It goes to the authenticated address of the sender, so that a replayed
        // datagram with a forged source address cannot direct it to another host.
        let address = record.address;
        self.merge_record(record, Liveness::Alive, sender, now);
        let differing = self.records.differing(buckets);
        self.send_buckets(address, differing, AnswerKind::WithRequest);
    }

    /// Processes [`Message::Records`]: stores the records, sends the `wanted` buckets in return, and sends another
    /// digest if the sender has more. `wanted` has bit n set for bucket n.
    fn handle_records(
        &mut self,
        sender: &Sender,
        records: Vec<(Record, bool)>,
        wanted: u64,
        has_more: bool,
        now: Time,
    ) {
        let mut has_new = false;
        for (record, is_down) in records {
            // Any record may reveal that this host was a node before, and has lost its state.
            self.notice_predecessor(&record, now);
            let liveness = if is_down {
                Liveness::Down
            } else {
                Liveness::Alive
            };
            has_new |= self.merge_record(record, liveness, sender, now);
        }
        // The answer goes to the authenticated address of the sender, because the source address can be forged.
        let Some(record) = self.records.get(&sender.name) else {
            return;
        };
        let address = record.address;
        self.send_buckets(address, wanted, AnswerKind::Final);
        // Without a new record, another digest could repeat the same exchange for ever.
        if has_more && has_new {
            self.send(address, &self.records.digest());
        }
    }

    /// Passes an elector's answer to this node's claim on to the owner, if it was given under the list in force and by
    /// the holder of the seat.
    fn handle_answer(
        &mut self,
        sender: &Sender,
        list_number: u64,
        claim: &ClaimRequest,
        granted: bool,
        now: Time,
    ) {
        if list_number != self.election.list.number {
            return;
        }
        let seat = claim.elector;
        let sender_id = NodeId::of(sender.key);
        self.bind_seat_if_unbound(seat, sender_id, now);
        if self.election.list.holders.admits(seat, sender_id) {
            let messages = self
                .owner
                .handle_answer(&sender.name, claim, granted, now.monotonic);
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
        self.expire_conflicts(now);
        let messages = self.swim.tick(now.monotonic);
        self.send_swim(messages);
        if self.next_round <= now.monotonic {
            self.run_round(now);
            self.begin_rest_if_idle(now);
        }
        if self.records.has_updates() && self.next_updates <= now.monotonic {
            self.next_updates = now.monotonic + UPDATE_INTERVAL;
            self.send_updates();
        }
        if self.next_discovery <= now.monotonic {
            self.discover(now);
        }
        self.advance_rotation(now);
        self.advance_claim_and_election(now);
        if self
            .records_store_due
            .is_some_and(|due| due <= now.monotonic)
        {
            self.store(now);
        }
        self.publish_claim();
        let claim = self.owner.state(now.monotonic);
        self.changed |= claim != self.claim;
        self.claim = claim;
    }

    /// Sends the claims and the requests to electors that are due. This node may be an elector itself, and its answer
    /// may lead to the next request, so the loop runs until no message to this node is left.
    fn advance_claim_and_election(&mut self, now: Time) {
        loop {
            self.advance_change(now);
            let owned = || {
                let records = self.records.others().chain(self.restored.values());
                owned_slots(records, &self.removals, &self.swim)
            };
            let messages = self.owner.tick(owned, now.monotonic);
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
    }

    /// Copies the held slot and the generation of the SWIM identity into this node's record.
    fn publish_claim(&mut self) {
        let generation = self.swim.identity().generation;
        let slot = self.owner.claim().map(|claim| claim.slot);
        self.change_own(|own| {
            if own.slot != slot {
                // The record has the CIDRs of the previous slot. The driver passes in the new ones.
                own.node.pod_cidrs.clear();
            }
            own.generation = generation;
            own.slot = slot;
        });
    }

    /// Changes this node's record and, if it differs afterwards, publishes the new version.
    fn change_own(&mut self, change: impl FnOnce(&mut Record)) {
        let has_changed = self.records.change_own(change);
        if has_changed {
            self.outdated.insert(self.settings.name.clone());
        }
    }

    /// Whether a gossip address means this node.
    fn is_self(&self, address: SocketAddr) -> bool {
        let own = self.records.own();
        if address == own.address {
            return true;
        }
        if !self.is_local(address) {
            return false;
        }
        // The address is a local one, but not the one in this node's record. If the record has the first endpoint, no
        // NAT is involved. Otherwise a node in another site may have the same address: it means this node only if no
        // member publishes it, and never for a hidden node.
        match own.reach() {
            Reach::Local if own.address == own.local_address() => true,
            Reach::Local | Reach::Public(_) => self
                .member_records()
                .all(|record| record.address != address),
            Reach::Hidden => false,
        }
    }

    /// Whether this is one of this host's underlay addresses with its gossip port.
    fn is_local(&self, address: SocketAddr) -> bool {
        address.port() == self.settings.listen_port
            && self.settings.endpoints.contains(&address.ip())
    }

    /// Sends the records of the buckets in `mask`, in which bit n stands for bucket n.
    fn send_buckets(&mut self, to: SocketAddr, mask: u64, kind: AnswerKind) {
        let swim = &self.swim;
        let is_down = |name: &str| swim.is_down(name_hash(name));
        let messages = self.records.answer(mask, kind, is_down, &mut self.rng);
        for message in messages {
            self.send(to, &message);
        }
    }

    /// Queues a message for the node with this gossip address, at the address that reaches the node.
    fn send(&mut self, to: SocketAddr, message: &Message) {
        if self.is_self(to) {
            self.to_self.push_back(message.clone());
        } else {
            let destination = self
                .nat
                .verified_address(to)
                .unwrap_or_else(|| self.route(to));
            self.transmit(destination, to.ip(), message);
        }
    }

    /// Queues a datagram for exactly the address `to`. It will be sealed for `receiver`, an address by which the
    /// receiving node knows itself.
    fn transmit(&mut self, to: SocketAddr, receiver: IpAddr, message: &Message) {
        let summary = Summary {
            number: self.election.list.number,
            removals: self.removals.hash(),
        };
        match message.encode_with(summary) {
            Ok(bytes) => self.outputs.push(Output::Send {
                to,
                receiver,
                bytes,
                requires_store: message.requires_store(),
            }),
            Err(error) => tracing::debug!(%to, %error, "cannot encode a message"),
        }
    }

    fn send_swim(&mut self, messages: SwimMessages) {
        for (to, body) in messages {
            self.send(to, &Message::Swim(body));
        }
    }

    /// Sends the owner's messages to the current addresses of the electors. Before that, stores the owner's state if it
    /// has changed, because the messages depend on it.
    fn send_to_electors(&mut self, messages: ElectorMessages, now: Time) {
        let needs_store = self.owner.take_needs_store();
        if needs_store {
            self.store(now);
        }
        for (seat, message) in messages {
            let message = message.under_list(self.election.list.number);
            self.send(self.locate(seat), &message);
        }
    }

    /// Queues an [`Output::Store`] with the complete persistent state.
    fn store(&mut self, now: Time) {
        self.records_store_due = None;
        let known = self.records.others().chain(self.restored.values());
        // The previous address stays on disk until the probation ends, so that a restart repeats the probation.
        let address = match self.probation {
            Some(probation) => probation.previous_address,
            None => self.records.own().local_address(),
        };
        let state = PersistentState {
            name: Some(self.settings.name.clone()),
            address: Some(address),
            instance: self.instance,
            private_key: Some(self.private_key.clone()),
            session: self.session,
            claim: self.owner.claim(),
            last_attempt: self.owner.last_attempt(),
            last_majority_wall: self.last_majority_wall(now),
            electors: self.election.list.addresses.clone(),
            grants: self.elector.grants().cloned().collect(),
            known: known.cloned().collect(),
            election: self.election.clone(),
            rotation: self.keyring.rotation().cloned(),
            discovered_address: self.settings.reach.public(),
            site: self.nat.site(),
            is_claim_kept: self.owner.is_kept(),
            arrival: self.arrival,
            former_slot: self.owner.former_slot(),
            removals: self.removals.iter().copied().collect(),
            down_since: self.down_since.clone(),
        };
        self.outputs.push(Output::Store(Box::new(state)));
    }

    /// When a majority last confirmed the claim, in ms since the epoch.
    fn last_majority_wall(&self, now: Time) -> Option<u64> {
        // The monotonic clock and `confirmed_at` both count from the start of this process.
        let process_start_micros = now.wall.as_micros() as i64 - now.monotonic.as_micros() as i64;
        let confirmed_micros = process_start_micros + self.owner.confirmed_at()?;
        // A time before the epoch is stored as unknown. That is safe: an unknown age never counts as a confirmation.
        u64::try_from(confirmed_micros / 1000).ok()
    }
}
