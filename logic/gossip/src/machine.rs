//! The state machine without encryption: combines failure detection, records, grants and this
//! node's claim.
//!
//! An input arrives at [`Machine::handle`] and a decrypted datagram at [`Machine::receive`]. Both
//! update the state, do any work that is due (`advance`), and return the outputs queued along the
//! way (`finish`). Messages that this node addresses to itself are processed within the same call
//! instead of being sent.
//!
//! The state lives in types defined outside this module, so the machine can't touch their fields:
//! the types in `parts`, plus [`Swim`], [`Owner`], [`Elector`], [`Removals`] and [`Keyring`]. Each
//! submodule handles one concern, passing one type's decisions on to the others.

mod addresses;
mod automatic_electors;
mod discovery;
mod elector_change;
mod electors;
mod families;
mod grants;
mod key_rotation;
mod name_conflicts;
mod name_owners;
mod nat;
mod records;
mod recovery;
mod removal;
mod renames;
mod seats;
mod start;
mod succession;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rand::rngs::SmallRng;

use crate::claim::{Claim, ClaimState};
use crate::election::Election;
use crate::elector::Elector;
use crate::interface::{Input, Member, Output, PersistentState, Settings, Time};
use crate::keyring::{Keyring, RotationPhase};
use crate::owner::{ElectorMessages, Owner};
use crate::parts::address_tests::AddressTests;
use crate::parts::change::ElectorChange;
use crate::parts::checks::LivenessChecks;
use crate::parts::conflicts::NameConflicts;
use crate::parts::coordinator::Coordinator;
use crate::parts::discovery::DiscoveryTimer;
use crate::parts::installation::Installation;
use crate::parts::nat::Nat;
use crate::parts::outbox::Outbox;
use crate::parts::outdated::OutdatedPeers;
use crate::parts::roster::Roster;
use crate::parts::rounds::Rounds;
use crate::parts::sender::Sender;
use crate::record::Record;
use crate::removals::Removals;
use crate::seal::{Opened, Rejected};
use crate::signature::PrivateKey;
use crate::swim::{Swim, SwimMessages};
use crate::transit::NodeId;
use crate::wire::{ClaimRequest, KeyMessage, Message, Summary};
use grants::owned_slots;
use recovery::Recovery;

/// The complete protocol state of one node.
#[derive(Debug)]
pub struct Machine {
    // Shared by the submodules.
    settings: Settings,
    private_key: PrivateKey,
    rng: SmallRng,
    outbox: Outbox,
    roster: Roster,
    swim: Swim,
    removals: Removals,
    /// The current list of electors.
    election: Election,
    /// The slots that this node has granted.
    elector: Elector,
    /// This node's claim of a slot.
    owner: Owner,

    // Each of these belongs to one concern.
    rounds: Rounds,
    discovery: DiscoveryTimer,
    nat: Nat,
    checks: LivenessChecks,
    address_tests: AddressTests,
    conflicts: NameConflicts,
    outdated: OutdatedPeers,
    installation: Installation,
    change: ElectorChange,
    recovery: Option<Recovery>,
    keyring: Keyring,
    coordinator: Coordinator,

    /// The state of `owner` as of the last input.
    claim: ClaimState,
    /// Whether this node has stopped sending because it is exiting, was removed or is a clone.
    has_left: bool,
    malformed: u64,
    wrong_sender: u64,
}

impl Machine {
    /// Session number of this process, see [`PersistentState::session`].
    pub fn session(&self) -> u64 {
        self.record().session
    }

    /// The key that signs this node's datagrams.
    pub fn private_key(&self) -> &PrivateKey {
        &self.private_key
    }

    pub fn record(&self) -> &Record {
        self.roster.own()
    }

    /// See [`crate::Gossip::handle`]. Encrypted datagrams are rejected; [`Machine::receive`] takes
    /// their payload.
    pub fn handle(&mut self, input: Input, now: Time) -> Vec<Output> {
        match input {
            Input::Datagram { .. } => self.malformed += 1,
            Input::Tick => {}
            Input::Flush => {
                // If `heddle join` replaces this installation, a grant that it never used would
                // keep the host from resuming its slot.
                let releases = self
                    .owner
                    .withdraw_request("the daemon exits", now.monotonic);
                self.send_to_electors(releases, now);
                if self.outbox.store_due().is_some() {
                    self.store(now);
                }
            }
            Input::SetElectors(electors) => self.set_configured_electors(electors, now),
            Input::ChangeElectors(electors) => {
                let holders = self.roster.holders_at(&electors);
                self.propose(electors, holders, now);
            }
            Input::ForceElectors(electors) => self.force(electors, now),
            Input::Resign => self.resign(now),
            Input::SetPublicAddress(address) => self.set_public_address(address, now),
            Input::RotateKey(key, absent) => self.coordinator.start(key, absent, now),
            Input::Retire => {
                self.send_own_removal();
                self.retire(now);
            }
            Input::SetConfirmed(names) => {
                let messages = self
                    .rounds
                    .set_confirmed(names, &self.roster, &mut self.swim, now);
                self.send_swim(messages);
            }
            Input::SetEndpoints {
                endpoints,
                is_trusting,
            } => {
                self.settings.is_trusting = is_trusting;
                self.set_endpoints(endpoints, now);
            }
            Input::TestAddresses(addresses) => {
                self.address_tests = AddressTests::new(addresses, now);
                self.ping_tested_addresses(now);
            }
            Input::SetPodCidrs(cidrs) => {
                self.roster.change_own(|own| own.node.pod_cidrs = cidrs);
            }
            Input::SetTunnelKeys(keys) => {
                self.roster.change_own(|own| own.node.tunnel_keys = keys);
                self.send_tunnel_keys();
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
        let decoded = Message::decode_with_summary(&datagram.payload);
        if let Ok((message, _)) = &decoded
            && self.outdated.is_outdated(&sender, message, &self.roster)
        {
            let is_new = self.outdated.note_datagram(&sender, now);
            if is_new {
                self.outbox.note_change();
            }
            return self.finish(now);
        }
        // The sender is entitled to its name. It may have replaced an earlier installation, and the
        // datagram proves that it is running.
        self.follow_reinstallation(&sender, now);
        let time_of_answered_ping = None;
        self.end_check(&sender, time_of_answered_ping, now);
        self.nat
            .note_datagram(self.roster.address_of(&sender), from, now);
        match decoded {
            Ok(_) if self.has_left => {}
            Ok((message, summary)) => self.process_with_summary(&sender, message, summary, now),
            Err(error) => {
                tracing::debug!(node = sender.name, %error, "ignored a malformed gossip message");
                self.malformed += 1;
            }
        }
        self.advance(now);
        self.finish(now)
    }

    /// Processes the rejection of an authentic datagram. It may reveal that two nodes have the same
    /// name.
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

    /// When [`Input::Tick`] is due, by the monotonic clock.
    pub fn next_tick(&self) -> Duration {
        if self.has_left {
            return Duration::MAX;
        }
        [
            self.rounds.next_tick(self.has_updates()),
            self.discovery.next_tick(),
            self.owner.next_tick(),
            self.change.next_tick(&self.election),
            self.coordinator.next_tick(),
            self.outbox.store_due().unwrap_or(Duration::MAX),
            self.swim.next_tick().unwrap_or(Duration::MAX),
        ]
        .into_iter()
        .fold(Duration::MAX, Duration::min)
    }

    /// All nodes that are not forgotten, including this one, sorted by name.
    pub fn nodes(&self) -> impl Iterator<Item = &Member> {
        self.roster.members()
    }

    /// State of this node's claim as of the last input.
    pub fn claim(&self) -> ClaimState {
        self.claim
    }

    /// Whether new pods may currently get addresses from this node's slot.
    pub fn may_assign_addresses(&self, now: Time) -> bool {
        !self.may_be_clone() && self.owner.may_assign_addresses(now.monotonic)
    }

    /// Number of messages sent under another node's name.
    pub fn wrong_sender(&self) -> u64 {
        self.wrong_sender
    }

    /// Number of messages from outdated nodes.
    pub fn outdated_datagrams(&self) -> u64 {
        self.outdated.dropped_datagrams()
    }

    /// The sorted names of the outdated nodes that have recently sent a datagram. A node is omitted
    /// if it has since been upgraded or forgotten.
    pub fn outdated_peers(&self, now: Time) -> Vec<&str> {
        self.outdated.names(&self.roster, now)
    }

    pub fn malformed(&self) -> u64 {
        self.malformed
    }

    /// Applies new addresses for the configured electors and contacts them immediately. The current
    /// list only changes if it is still list 0, which comes from the configuration.
    fn set_configured_electors(&mut self, electors: Vec<SocketAddr>, now: Time) {
        if self.election.list.number == 0 {
            self.owner.set_electors(electors.clone());
            self.election.list.set_addresses(&electors);
            self.take_own_seats();
        }
        self.settings.electors = electors;
        self.discovery.make_due(now);
    }

    /// Processes a message. If its summary shows that either node has missed a list of electors or
    /// some removals, brings that node up to date.
    fn process_with_summary(
        &mut self,
        sender: &Sender,
        message: Message,
        summary: Summary,
        now: Time,
    ) {
        let has_other_removals = summary.removals != self.removals.hash();
        match &message {
            Message::Digest { .. } => {
                self.process(sender, message, now);
                self.send_list_if_outdated(sender, summary.number);
                if has_other_removals {
                    self.exchange_removals(sender);
                }
            }
            // A node that got the new key before learning of a removal would pass the key on to the
            // removed node. Ignore the step until both sides agree on the removals; the sender will
            // retry.
            Message::Key(KeyMessage { step, .. })
                if step.phase != RotationPhase::Complete && has_other_removals =>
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
            // Claims and answers without a list number belong to list 0, the configured list.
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

    /// Passes an elector's answer on to the owner, provided that it was given under the current
    /// list and by the seat's holder.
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

    /// Runs all work that is due.
    fn advance(&mut self, now: Time) {
        if self.has_left {
            return;
        }
        self.expire_conflicts(now);
        let messages = self.swim.tick(now.monotonic);
        self.send_swim(messages);
        if self.rounds.is_round_due(now) {
            self.run_round(now);
            self.rounds
                .begin_rest_if_idle(&self.roster, &mut self.swim, now);
        }
        if self.roster.gossiped().has_updates() && self.rounds.are_updates_due(now) {
            self.rounds.schedule_updates(now);
            self.send_updates();
        }
        if self.discovery.next_tick() <= now.monotonic {
            self.discover(now);
        }
        self.advance_rotation(now);
        self.advance_claim_and_election(now);
        if self
            .outbox
            .store_due()
            .is_some_and(|due| due <= now.monotonic)
        {
            self.store(now);
        }
        self.publish_claim();
        let claim = self.owner.state(now.monotonic);
        if claim != self.claim {
            self.claim = claim;
            self.outbox.note_change();
        }
    }

    /// Updates the members after an input, and returns the collected outputs.
    fn finish(&mut self, now: Time) -> Vec<Output> {
        if self.roster.needs_refresh() {
            self.outbox.note_change();
        }
        if self.is_busy() {
            self.rounds.end_rest(&mut self.swim, now);
        }
        let have_outages_changed = self.roster.refresh(&self.swim, &self.nat, now);
        if have_outages_changed {
            self.outbox.schedule_store(now);
        }
        self.outbox.take_outputs()
    }

    /// Whether anything changed, or work is in progress that needs regular rounds.
    fn is_busy(&self) -> bool {
        self.outbox.has_change()
            || self.swim.is_busy()
            || self.has_updates()
            || !self.checks.is_empty()
            || !self.address_tests.pending().is_empty()
    }

    /// Whether record updates are pending and there is a member to send them to.
    fn has_updates(&self) -> bool {
        self.roster.gossiped().has_updates() && !self.swim.is_alone()
    }

    /// Sends any claims and elector requests that are due. This node may itself be an elector, and
    /// its answer may trigger another request, so this loops until no self-addressed message is
    /// left.
    fn advance_claim_and_election(&mut self, now: Time) {
        loop {
            self.advance_change(now);
            let owned = || owned_slots(self.roster.other_records(), &self.removals, &self.swim);
            let messages = self.owner.tick(owned, now.monotonic);
            self.send_to_electors(messages, now);
            let Some(message) = self.outbox.take_message_to_self() else {
                break;
            };
            let own = self.roster.own();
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
        self.roster.change_own(|own| {
            if own.slot != slot {
                // These CIDRs belong to the previous slot. The driver will pass in the new ones.
                own.node.pod_cidrs.clear();
            }
            own.generation = generation;
            own.slot = slot;
        });
    }

    /// Queues a message for the node with gossip address `to`, sending it to whichever address
    /// currently reaches that node.
    fn send(&mut self, to: SocketAddr, message: &Message) {
        if self.is_self(to) {
            self.outbox.send_to_self(message.clone());
        } else {
            let destination = self
                .nat
                .verified_address(to)
                .unwrap_or_else(|| self.route(to));
            self.transmit(destination, to.ip(), message);
        }
    }

    /// Queues a datagram for `to` without any address lookup. It will be sealed for `receiver`,
    /// which must be an address that the receiving node considers its own.
    fn transmit(&mut self, to: SocketAddr, receiver: IpAddr, message: &Message) {
        let summary = Summary {
            number: self.election.list.number,
            removals: self.removals.hash(),
        };
        self.outbox.send(to, receiver, message, summary);
    }

    fn send_swim(&mut self, messages: SwimMessages) {
        for (to, body) in messages {
            self.send(to, &Message::Swim(body));
        }
    }

    /// Sends the owner's messages to the electors' current addresses. If the owner's state changed,
    /// it is stored first, because the messages depend on it.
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
        let own = self.roster.own();
        // The previous address stays on disk until the probation ends, so that a restart repeats
        // the probation.
        let address = self
            .conflicts
            .previous_address()
            .unwrap_or(own.local_address());
        let state = PersistentState {
            name: Some(self.settings.name.clone()),
            address: Some(address),
            instance: own.instance,
            private_key: Some(self.private_key.clone()),
            session: own.session,
            claim: self.owner.claim(),
            last_attempt: self.owner.last_attempt(),
            last_majority_wall: self.last_majority_wall(now),
            electors: self.election.list.addresses.clone(),
            grants: self.elector.grants().cloned().collect(),
            known: self.roster.other_records().cloned().collect(),
            election: self.election.clone(),
            rotation: self.keyring.rotation().cloned(),
            discovered_address: self.settings.reach.public(),
            site: self.nat.site(),
            is_claim_kept: self.owner.is_kept(),
            arrival: self.arrival(),
            former_slot: self.owner.former_slot(),
            removals: self.removals.iter().copied().collect(),
            down_since: self.roster.outages(),
        };
        self.outbox.store(state);
    }

    /// When a majority last confirmed the claim, in ms since the epoch.
    fn last_majority_wall(&self, now: Time) -> Option<u64> {
        // The monotonic clock and `confirmed_at` both count from the start of this process.
        let process_start_micros = now.wall.as_micros() as i64 - now.monotonic.as_micros() as i64;
        let confirmed_micros = process_start_micros + self.owner.confirmed_at()?;
        // A time before the epoch is stored as unknown. That is safe: an unknown age never counts
        // as a confirmation.
        u64::try_from(confirmed_micros / 1000).ok()
    }
}
