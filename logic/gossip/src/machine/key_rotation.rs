//! Replaces the encryption key: the node on which the command runs takes all members through the steps of
//! [`crate::keyring`].
//!
//! That node, the *coordinator*, sends its step with the new key to each member, which stores the step and replies with
//! it. When all have confirmed, the coordinator takes the next step: the key is first added, then used, and finally the
//! only one. A *deferred* rotation remembers the former key, to give the new one to members that return.
//!
//! A *removal* excludes a node's own key from the cluster for good. A *step* is a rotation's generation, the
//! fingerprint of its key, and its phase.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use super::Machine;
use super::name_owners::Sender;
use crate::interface::{AbsentNodes, Member, Output, Refusal, RotationProgress, Time};
use crate::keyring::{DroppedKeys, Keyring, RotationPhase, Step};
use crate::node::Liveness;
use crate::seal::{Header, Key, Opened};
use crate::signature::PublicKey;
use crate::transit::{Lane, NodeId};
use crate::wire::{KeyMessage, Message};

/// Interval between two rounds of requests.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);
/// Requests in one round. Their replies must fit into the socket's buffer.
const MAX_REQUESTS: usize = 64;
/// Datagrams that are encrypted with the old key arrive within this time.
const DRAIN_TIME: Duration = Duration::from_secs(1);
/// The rotation stops if no further node confirms its step for this time.
const TIMEOUT: Duration = Duration::from_secs(15);

/// A rotation that this node drives.
#[derive(Debug)]
pub(super) struct Coordinator {
    /// The key for a rotation that this node begins.
    key: Key,
    absent: AbsentNodes,
    step: Option<Step>,
    /// Names of the nodes that have stored `step`.
    confirmed: BTreeSet<String>,
    last_progress: Duration,
    pub due: Duration,
}

impl Machine {
    /// See [`crate::Gossip::keyring`].
    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// See [`crate::Gossip::rotation_progress`].
    pub fn rotation_progress(&self) -> &RotationProgress {
        &self.rotation_progress
    }

    /// Checks that all members can take part in a rotation that treats absent nodes in this way.
    pub fn check_rotation(&self, absent: AbsentNodes) -> Result<(), Refusal> {
        self.check_versions()?;
        if absent == AbsentNodes::Defer {
            // A node that knows no removals would pass the new key to a removed one.
            self.check_members(|record| record.is_since_0_3() || !self.is_running(record))?;
        }
        let down = self.nodes().filter(|member| member.state == Liveness::Down);
        let down: Vec<String> = down.map(|member| member.node.name.clone()).collect();
        if absent == AbsentNodes::Wait && !down.is_empty() {
            return Err(Refusal::AbsentNodes(down));
        }
        Ok(())
    }

    /// Makes this node the coordinator of a rotation. If it is one already, only the treatment of absent nodes changes.
    pub(super) fn rotate_key(&mut self, key: Key, absent: AbsentNodes, now: Time) {
        self.rotation_progress = RotationProgress::Running;
        if let Some(running) = &mut self.coordinator {
            running.absent = absent;
            return;
        }
        self.coordinator = Some(Coordinator {
            key,
            absent,
            step: None,
            confirmed: BTreeSet::new(),
            last_progress: now.monotonic,
            due: now.monotonic,
        });
    }

    /// Runs a round of this node's rotation if one is due. The coordinator is dropped when it is done or has stalled.
    pub(super) fn advance_rotation(&mut self, now: Time) {
        let due = self
            .coordinator
            .take_if(|coordinator| coordinator.due <= now.monotonic);
        let Some(mut coordinator) = due else {
            return;
        };
        coordinator.due = now.monotonic + ROUND_INTERVAL;
        self.rotation_progress = self.run_rotation_round(&mut coordinator, now);
        if self.rotation_progress == RotationProgress::Running {
            self.coordinator = Some(coordinator);
        }
    }

    /// Sends the current step to the members that have not confirmed it, or takes the next step if all have.
    fn run_rotation_round(&mut self, coordinator: &mut Coordinator, now: Time) -> RotationProgress {
        let step = self.follow_highest_step(coordinator, now);
        let is_awaited = |member: &&Member| {
            member.node.name != self.settings.name
                && !coordinator.confirmed.contains(&member.node.name)
                && (member.state != Liveness::Down || coordinator.absent == AbsentNodes::Wait)
        };
        let awaited = self.nodes().filter(is_awaited);
        let awaited: Vec<String> = awaited.map(|member| member.node.name.clone()).collect();
        let time_without_progress = now.monotonic.saturating_sub(coordinator.last_progress);
        if !awaited.is_empty() {
            if time_without_progress > TIMEOUT {
                return RotationProgress::Stalled(awaited);
            }
            for name in awaited.iter().take(MAX_REQUESTS) {
                if let Some(record) = self.known_record(name) {
                    self.send_step(record.address, record.key, RotationRole::Coordinator);
                }
            }
            return RotationProgress::Running;
        }
        let phase = match step.phase {
            RotationPhase::Added => RotationPhase::Used,
            // All members encrypt with the new key, but datagrams with the old one may still be on their way.
            RotationPhase::Used if time_without_progress < DRAIN_TIME => {
                return RotationProgress::Running;
            }
            RotationPhase::Used => RotationPhase::Complete,
            RotationPhase::Complete => return RotationProgress::Done,
        };
        if let Some(rotation) = self.keyring.rotation() {
            let key = rotation.key.clone();
            let dropped = match coordinator.absent {
                AbsentNodes::Defer => DroppedKeys::Remember,
                AbsentNodes::Wait | AbsentNodes::Exclude => DroppedKeys::Discard,
            };
            self.take_step(Step { phase, ..step }, key, dropped, now);
        }
        RotationProgress::Running
    }

    /// Sets the step that the coordinator spreads, and returns it. An unfinished rotation is continued, whoever began
    /// it. If the highest one was complete before this coordinator took part, the coordinator begins another one.
    fn follow_highest_step(&mut self, coordinator: &mut Coordinator, now: Time) -> Step {
        let is_followed = |step: Step| {
            let has_taken_part = coordinator
                .step
                .is_some_and(|own| own.fingerprint == step.fingerprint);
            step.phase != RotationPhase::Complete || has_taken_part
        };
        let step = match self.keyring.step() {
            Some(highest) if is_followed(highest) => highest,
            completed => {
                let first = Step {
                    generation: completed.map_or(1, |step| step.generation.saturating_add(1)),
                    fingerprint: coordinator.key.fingerprint(),
                    phase: RotationPhase::Added,
                };
                // The first phase drops no key, so `Discard` has no effect here.
                self.take_step(first, coordinator.key.clone(), DroppedKeys::Discard, now);
                first
            }
        };
        if coordinator.step != Some(step) {
            coordinator.step = Some(step);
            coordinator.confirmed.clear();
            coordinator.last_progress = now.monotonic;
        }
        step
    }

    /// Moves the keyring to a step and stores it, if the step is higher than the current one.
    fn take_step(&mut self, step: Step, key: Key, dropped: DroppedKeys, now: Time) {
        let has_advanced = self.keyring.advance(step, key, dropped);
        if has_advanced {
            tracing::info!(phase = ?step.phase, "the gossip key is being replaced");
            self.changed = true;
            self.store(now);
        }
    }

    fn send_step(&mut self, to: SocketAddr, receiver: PublicKey, role: RotationRole) {
        if let Some(message) = self.step_message(receiver, role) {
            self.send(to, &message);
        }
    }

    /// This node's step, with the new key encrypted for the receiver alone. `None` without a rotation, or if the
    /// receiver's key is unusable.
    fn step_message(&self, receiver: PublicKey, role: RotationRole) -> Option<Message> {
        let rotation = self.keyring.rotation()?;
        let secret = rotation.key.reveal().as_bytes();
        let fingerprint = rotation.step.fingerprint;
        Some(Message::Key(KeyMessage {
            step: rotation.step,
            masked_key: self.private_key.mask(receiver, fingerprint, secret)?,
            members: self.members.len(),
            wants_reply: role == RotationRole::Coordinator,
            // The receiver remembers the dropped keys if this node does.
            is_deferred: !rotation.former.is_empty(),
        }))
    }

    /// Whether a datagram with a [former key](crate::keyring::Rotation::former) gets an answer. Anybody may know such a
    /// key, so the sender's own key decides.
    pub fn is_present_or_former_member(&self, sender: Header<'_>) -> bool {
        let known = self.known_record(sender.sender);
        self.removals.contains(sender.key)
            || known.is_some_and(|record| record.key == sender.key && !record.forgotten)
    }

    /// Answers a datagram with a former key: gives a member the current key, or tells a removed node that it is
    /// removed.
    pub fn answer_former_key(
        &mut self,
        from: SocketAddr,
        datagram: &Opened,
        now: Time,
    ) -> Vec<Output> {
        let sender = datagram.key;
        // An answer gets no answer, or two nodes with the current key would answer each other for ever. The content of
        // any other datagram does not matter, so it may be malformed.
        let is_answer = matches!(Message::decode(&datagram.payload), Ok(Message::Key(_)));
        if self.removals.contains(sender) {
            self.notify_removed(from, sender, now);
        } else if !is_answer
            && self.keyring.step().map(|step| step.phase) == Some(RotationPhase::Complete)
            && let Some(message) = self.step_message(sender, RotationRole::Member)
        {
            // The member may have moved, so the answer is sealed for the address that follows from its key.
            self.transmit(from, NodeId::of(sender).address(Lane::ANY), &message);
        }
        self.finish(now)
    }

    /// Takes the sender's step if it is higher, counts it as a confirmation if this node coordinates, and replies on
    /// request.
    pub(super) fn handle_key_message(&mut self, sender: &Sender, message: &KeyMessage, now: Time) {
        let step = message.step;
        // Masking the masked key again reveals it.
        if Some(step) > self.keyring.step()
            && let Some(secret) =
                self.private_key
                    .mask(sender.key, step.fingerprint, &message.masked_key)
        {
            let dropped = if message.is_deferred {
                DroppedKeys::Remember
            } else {
                DroppedKeys::Discard
            };
            self.take_step(step, Key::from_secret(&secret), dropped, now);
        }
        // A confirmation counts only if its sender knows no more members than this node: a coordinator that has just
        // joined must not leave out the members that it does not know yet.
        if let Some(coordinator) = &mut self.coordinator
            && coordinator.step == Some(step)
            && message.members <= self.members.len()
        {
            let is_new = coordinator.confirmed.insert(sender.name.clone());
            if is_new {
                coordinator.last_progress = now.monotonic;
            }
        }
        if message.wants_reply {
            self.send_step(self.address_of(sender), sender.key, RotationRole::Member);
        }
    }
}

/// In which role a node sends its step. Only the coordinator wants a reply.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RotationRole {
    Coordinator,
    Member,
}
