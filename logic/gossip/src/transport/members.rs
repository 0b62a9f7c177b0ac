//! The methods of [`Gossip`] that deal with members that have missed a key rotation.

use std::net::SocketAddr;

use super::Gossip;
use crate::interface::{Output, Time};
use crate::seal::Opened;

impl Gossip {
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
