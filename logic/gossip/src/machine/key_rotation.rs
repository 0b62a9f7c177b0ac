//! Key rotation: the node where the command was issued leads all members through the steps in
//! [`crate::keyring`].
//!
//! That node, the *coordinator*, sends its step and the new key to each member, which stores the
//! step and echoes it. Once all have confirmed, the coordinator moves on: first the key is added,
//! then it is used, and finally all other keys are dropped. A *deferred* rotation remembers the
//! former key, so that returning members can be given the new one.

use std::net::SocketAddr;

use super::Machine;
use crate::interface::{AbsentNodes, Output, Refusal, RotationProgress, Time};
use crate::keyring::{DroppedKeys, Keyring, RotationPhase, Step};
use crate::node::Liveness;
use crate::parts::coordinator::RotationAction;
use crate::parts::sender::Sender;
use crate::seal::{Header, Key, Opened};
use crate::signature::PublicKey;
use crate::transit::{Lane, NodeId};
use crate::wire::{KeyMessage, Message};

impl Machine {
    /// The active encryption keys.
    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// The state of the last [`crate::Input::RotateKey`].
    pub fn rotation_progress(&self) -> &RotationProgress {
        self.coordinator.progress()
    }

    /// Checks that all members can take part in a rotation, given how it treats `absent` nodes.
    pub fn check_rotation(&self, absent: AbsentNodes) -> Result<(), Refusal> {
        let down = self.nodes().filter(|member| member.state == Liveness::Down);
        let down: Vec<String> = down.map(|member| member.node.name.clone()).collect();
        if absent == AbsentNodes::Wait && !down.is_empty() {
            return Err(Refusal::AbsentNodes(down));
        }
        Ok(())
    }

    /// Runs a round of this node's rotation if one is due.
    pub(super) fn advance_rotation(&mut self, now: Time) {
        if now.monotonic < self.coordinator.next_tick() {
            return;
        }
        let begun = self.coordinator.follow(self.keyring.step(), now);
        if let Some((first, key)) = begun {
            // The first phase drops no key, so `Discard` has no effect here.
            self.take_step(first, key, DroppedKeys::Discard, now);
        }
        match self.coordinator.run_round(&self.roster, now) {
            Some(RotationAction::Request(names)) => {
                for name in names {
                    if let Some(record) = self.roster.known_record(&name) {
                        self.send_step(record.address, record.key, RotationRole::Coordinator);
                    }
                }
            }
            Some(RotationAction::Advance(step, dropped)) => {
                if let Some(rotation) = self.keyring.rotation() {
                    self.take_step(step, rotation.key.clone(), dropped, now);
                }
            }
            None => {}
        }
    }

    /// Moves the keyring to a step and stores it, if the step is higher than the current one.
    fn take_step(&mut self, step: Step, key: Key, dropped: DroppedKeys, now: Time) {
        let has_advanced = self.keyring.advance(step, key, dropped);
        if has_advanced {
            tracing::info!(phase = ?step.phase, "the gossip key is being replaced");
            self.outbox.note_change();
            self.store(now);
        }
    }

    fn send_step(&mut self, to: SocketAddr, receiver: PublicKey, role: RotationRole) {
        if let Some(message) = self.step_message(receiver, role) {
            self.send(to, &message);
        }
    }

    /// This node's step, with the new key encrypted for the receiver alone. `None` without a
    /// rotation, or if the receiver's key is unusable.
    fn step_message(&self, receiver: PublicKey, role: RotationRole) -> Option<Message> {
        let rotation = self.keyring.rotation()?;
        let secret = rotation.key.reveal().as_bytes();
        let fingerprint = rotation.step.fingerprint;
        Some(Message::Key(KeyMessage {
            step: rotation.step,
            masked_key: self.private_key.mask(receiver, fingerprint, secret)?,
            members: self.roster.members().len(),
            wants_reply: role == RotationRole::Coordinator,
            // The receiver remembers the dropped keys if this node does.
            is_deferred: !rotation.former.is_empty(),
        }))
    }

    /// Whether to answer a datagram encrypted with a [former
    /// key](crate::keyring::Rotation::former). Anyone might know a former key, so this depends on
    /// the sender's signing key.
    pub fn is_present_or_former_member(&self, sender: Header<'_>) -> bool {
        let known = self.roster.known_record(sender.sender);
        self.removals.contains(sender.key)
            || known.is_some_and(|record| record.key == sender.key && !record.forgotten)
    }

    /// Answers a datagram encrypted with a former key. A member gets the current key, and a removed
    /// node is told about its removal.
    pub fn answer_former_key(
        &mut self,
        from: SocketAddr,
        datagram: &Opened,
        now: Time,
    ) -> Vec<Output> {
        let sender = datagram.key;
        // Never answer an answer, or two nodes with the current key would keep answering each other
        // forever. The content of any other datagram is irrelevant, so it may even be malformed.
        let is_answer = matches!(Message::decode(&datagram.payload), Ok(Message::Key(_)));
        if self.removals.contains(sender) {
            self.notify_removed(from, sender, now);
        } else if !is_answer
            && self.keyring.step().map(|step| step.phase) == Some(RotationPhase::Complete)
            && let Some(message) = self.step_message(sender, RotationRole::Member)
        {
            // The member may have moved, so seal the answer for its transit address.
            self.transmit(from, NodeId::of(sender).address(Lane::ANY), &message);
        }
        self.finish(now)
    }

    /// Adopts the sender's step if it is higher, counts it as a confirmation if this node is the
    /// coordinator, and replies if asked to.
    pub(super) fn handle_key_message(&mut self, sender: &Sender, message: &KeyMessage, now: Time) {
        let step = message.step;
        // Masking is its own inverse, so this reveals the key.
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
        // Only count a confirmation if its sender knows no more members than we do. A coordinator
        // that has just joined must not leave out members that it hasn't heard of yet.
        if message.members <= self.roster.members().len() {
            self.coordinator.confirm(&sender.name, step, now);
        }
        if message.wants_reply {
            self.send_step(
                self.roster.address_of(sender),
                sender.key,
                RotationRole::Member,
            );
        }
    }
}

/// The role in which a node sends its step. Only the coordinator wants a reply.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RotationRole {
    Coordinator,
    Member,
}
