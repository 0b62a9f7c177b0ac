//! Signed messages from a node about addresses in its own pod CIDRs.
//!
//! ```text
//! magic number (4) | signature (64) | message, in the encoding of `postcard`
//! ```

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use gossip::PrivateKey;
use gossip::signature::{Purpose, Signature};
use node_api::channel::Kind;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use super::{Channel, Datagram};

/// Rate-limits signature checks, each of which takes about 0.1 ms.
const MIN_VERIFICATION_INTERVAL: Duration = Duration::from_millis(1);

/// A message that only the owner of its addresses may send.
pub trait SignedMessage: Serialize + DeserializeOwned {
    const KIND: Kind;
    /// Keeps the signature from being valid for another kind.
    const PURPOSE: Purpose;

    /// The addresses that the message is about. Their owner is the sender.
    fn addresses(&self) -> Vec<IpAddr>;

    /// Increases with each message from a node, to prevent replays.
    fn sequence(&self) -> u64;
}

/// Encodes and signs a message.
pub fn sign<M: SignedMessage>(message: &M, key: &PrivateKey) -> postcard::Result<Vec<u8>> {
    let content = postcard::to_allocvec(message)?;
    let signature = key.sign(M::PURPOSE, &content);
    Ok([&M::KIND.magic()[..], signature.bytes(), &content].concat())
}

/// Receives and verifies signed messages of one kind.
#[derive(Debug)]
pub struct SignedInbox<M> {
    channel: Channel,
    datagrams: mpsc::Receiver<Datagram>,
    /// The sequence number of the last message of each peer.
    sequences: BTreeMap<Arc<str>, u64>,
    next_verification: Option<Instant>,
    message: PhantomData<fn() -> M>,
}

impl<M: SignedMessage> SignedInbox<M> {
    pub(super) fn new(channel: Channel, datagrams: mpsc::Receiver<Datagram>) -> Self {
        Self {
            channel,
            datagrams,
            sequences: BTreeMap::new(),
            next_verification: None,
            message: PhantomData,
        }
    }

    /// The next authentic message, with the name of its sender. Verifies at most one datagram per
    /// [`MIN_VERIFICATION_INTERVAL`].
    pub async fn recv(&mut self) -> Option<(Arc<str>, M)> {
        loop {
            if let Some(next) = self.next_verification {
                sleep_until(next).await;
            }
            let datagram = self.datagrams.recv().await?;
            let verified = self.verify(&datagram.bytes);
            self.next_verification = Some(Instant::now() + MIN_VERIFICATION_INTERVAL);
            if verified.is_some() {
                return verified;
            }
        }
    }

    /// Returns the message of a datagram and the name of its sender, if the owner of its addresses
    /// has signed it and it is newer than their last one. Records its sequence number.
    pub(super) fn verify(&mut self, datagram: &[u8]) -> Option<(Arc<str>, M)> {
        let roster = self.channel.roster()?;
        let (signature, content) = datagram
            .strip_prefix(M::KIND.magic())?
            .split_first_chunk()?;
        let message: M = postcard::from_bytes(content)
            .inspect_err(|error| debug!(%error, "ignoring a malformed signed message"))
            .ok()?;
        let signer = roster.signer_for(&message.addresses())?;
        let last = self
            .sequences
            .get(&signer.name)
            .copied()
            .unwrap_or_default();
        // Reject replays before the expensive signature check, but record the sequence number only
        // after it.
        if message.sequence() <= last {
            return None;
        }
        let signature = Signature::new(*signature);
        if !signer.key.verify(M::PURPOSE, content, &signature) {
            return None;
        }
        let previous = self
            .sequences
            .insert(Arc::clone(&signer.name), message.sequence());
        if previous.is_none() {
            // Prune former peers whenever the map grows.
            self.sequences.retain(|name, _| roster.has_peer(name));
        }
        Some((signer.name, message))
    }
}
