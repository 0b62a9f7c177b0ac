//! The part of [`Gossip`] for members that return, are replaced or were removed.

use std::net::SocketAddr;

use super::Gossip;
use crate::interface::{Arrival, Newcomer, Output, Predecessor, Time};
use crate::seal::Opened;
use crate::signature::PublicKey;

impl Gossip {
    /// Whether the node with this key has left the cluster or was removed from it.
    pub fn is_removed(&self, key: PublicKey) -> bool {
        self.machine.is_removed(key)
    }

    /// Whether the named node is a member, or the last node with this name was one.
    pub fn knows(&self, name: &str) -> bool {
        self.machine.knows(name)
    }

    pub fn arrival(&self) -> Arrival {
        self.machine.arrival()
    }

    /// The result of [`crate::Input::Examine`]; `None` while an answer is awaited.
    pub fn predecessor(&self, newcomer: &Newcomer, now: Time) -> Option<Predecessor> {
        self.machine.predecessor(newcomer, now)
    }

    /// Answers a datagram encrypted with a [former key](crate::keyring::Rotation::former), without
    /// processing it any further. The answer uses the same key, because the sender has no other.
    /// Returns `None` for all other datagrams.
    pub(super) fn answer_former_key(
        &mut self,
        from: SocketAddr,
        bytes: &[u8],
        now: Time,
    ) -> Option<Vec<Output>> {
        let former_keys = self.keyring().former().to_vec();
        if former_keys.is_empty() {
            return None;
        }
        let mut answer = None;
        for key in former_keys {
            self.seal.set_keys(&[key]);
            let opened = self.open_from_member(bytes, now);
            if let Some(datagram) = opened {
                let outputs = self.machine.answer_former_key(from, &datagram, now);
                answer = Some(self.encrypt(outputs));
                break;
            }
        }
        self.seal.set_keys(self.machine.keyring().keys());
        answer
    }

    /// Decrypts a datagram whose sender is or was a member, for any address of this node.
    fn open_from_member(&mut self, bytes: &[u8], now: Time) -> Option<Opened> {
        let machine = &self.machine;
        for receiver in machine.receivers() {
            let result = self.seal.open(bytes, receiver, now.wall, |header| {
                machine.is_present_or_former_member(header)
            });
            // Don't count rejections here. The datagram is tried with the active keys next, and is
            // counted then.
            if let Ok(opened) = result {
                return Some(opened);
            }
        }
        None
    }
}
