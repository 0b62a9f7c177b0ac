//! Encryption, authentication and replay protection of datagrams.
//!
//! ```text
//! | version (1) | nonce (24) | XChaCha20-Poly1305( header, payload, signature (64) ) | tag (16) |
//! ```
//! Sizes are in bytes. The header has the sender's name, session, counter and public key, encoded
//! with postcard.
//!
//! The additional data, which is authenticated but not sent, consists of the version, a hash of the
//! cluster's identity, and the receiver's address. A datagram is therefore useless to any other
//! node, or in another cluster with the same key. The sender signs the additional data, header and
//! payload.
//!
//! The *counter* is the datagram's sequence number within its session.

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use chacha20poly1305::{AeadInOut, KeyInit, XChaCha20Poly1305, XNonce};
use rand::TryRng;
use rand::rngs::SysRng;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::limits::{NONCE_BYTES, SIGNATURE_BYTES, TAG_BYTES, VERSION, is_plausible_session};
use crate::signature::{PrivateKey, PublicKey, Purpose, Signature};

/// Size of the [`ReplayWindow`] in words.
const WINDOW_WORDS: usize = 16;
/// Counters that the replay window covers.
const WINDOW: u64 = WORD_BITS * WINDOW_WORDS as u64;
/// Counters in each word of the replay window.
const WORD_BITS: u64 = u64::BITS as u64;
/// Bytes of the additional data: version, hash of the cluster, and IPv6 address of the receiver.
const ADDITIONAL_DATA_BYTES: usize = 1 + 32 + 16;

/// The encoded header: sender name, session, counter and public key. The order is part of the
/// protocol.
type HeaderFields<'a> = (&'a str, u64, u64, PublicKey);

/// A cluster encryption key: the secret as written in the configuration.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key(String);

impl Key {
    /// Creates a key from a secret, which must be text with 128 bits of entropy. Unlike password
    /// hashing, the key derivation isn't deliberately slow.
    pub fn from_secret(secret: &[u8]) -> Self {
        Self(String::from_utf8_lossy(secret).into_owned())
    }

    /// A new key of 64 characters.
    pub fn from_random(random: [u8; 32]) -> Self {
        Self(hex::encode(random))
    }

    /// The secret in clear text.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Identifies the key without revealing it: the first 64 bits of a derived key.
    pub fn fingerprint(&self) -> u64 {
        let derived = self.derive(b"heddle gossip fingerprint\0");
        u64::from_be_bytes(std::array::from_fn(|index| derived[index]))
    }

    /// Derives a key for one purpose. No label may be a prefix of another.
    pub fn derive(&self, label: &[u8]) -> [u8; 32] {
        let hash = Sha256::new().chain_update(label).chain_update(&self.0);
        hash.finalize().into()
    }

    fn cipher(&self) -> XChaCha20Poly1305 {
        XChaCha20Poly1305::new(&self.derive(b"heddle gossip seal 1\0").into())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(..)")
    }
}

/// Why a datagram was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejected {
    /// Modified, or not encrypted with a configured key for this cluster and receiver.
    #[error("unknown key or modified datagram")]
    WrongKey,
    /// Received before, or too old to tell.
    #[error("replayed datagram")]
    Replay,
    /// From one of the named sender's earlier sessions, which a later session has replaced.
    #[error("the session of `{0}` has ended")]
    EndedSession(String),
    /// The session number is centuries in the future.
    #[error("session in the future")]
    FutureSession,
    #[error("unsupported protocol version")]
    Version,
    /// Too short or undecodable.
    #[error("malformed datagram")]
    Malformed,
    /// The sender uses this node's name.
    #[error("the sender uses this node's name")]
    DuplicateName,
    /// The sender has the name and the key of a node at another address.
    #[error("the sender may be a clone")]
    NotAdmitted,
    /// Not signed with the key that it contains.
    #[error("wrong signature")]
    WrongSignature,
}

/// The authenticated origin of a datagram.
#[derive(Clone, Copy, Debug)]
pub struct Header<'a> {
    /// The sending node's name.
    pub sender: &'a str,
    pub session: u64,
    pub key: PublicKey,
}

/// A decrypted datagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened {
    /// The sending node's name.
    pub sender: String,
    pub session: u64,
    /// The key that signed the datagram.
    pub key: PublicKey,
    /// Encoded message.
    pub payload: Vec<u8>,
}

/// Encrypts outgoing and decrypts incoming datagrams.
pub struct Seal {
    ciphers: Vec<XChaCha20Poly1305>,
    name: String,
    private_key: PrivateKey,
    public_key: PublicKey,
    session: u64,
    counter: u64,
    /// Indexed by both key and name, because clones of a host share a key until they are
    /// reinstalled.
    senders: HashMap<(PublicKey, String), ReplayWindow>,
    /// Hash of the cluster's identity.
    cluster: [u8; 32],
}

impl fmt::Debug for Seal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Seal")
            .field("name", &self.name)
            .field("session", &self.session)
            .finish_non_exhaustive()
    }
}

impl Seal {
    /// The session number is 0 until [`Seal::set_session`] is called.
    pub fn new(keys: &[Key], cluster: &str, name: String, private_key: PrivateKey) -> Self {
        Self {
            ciphers: keys.iter().map(Key::cipher).collect(),
            name,
            public_key: private_key.public(),
            private_key,
            session: 0,
            counter: 0,
            senders: HashMap::new(),
            cluster: Sha256::digest(cluster).into(),
        }
    }

    pub fn set_keys(&mut self, keys: &[Key]) {
        self.ciphers = keys.iter().map(Key::cipher).collect();
    }

    /// Sets the session number, which must be higher than in any earlier run of this node.
    pub fn set_session(&mut self, session: u64) {
        if self.session != session {
            self.session = session;
            self.counter = 0;
        }
    }

    /// Encrypts a payload for a receiver. Returns `None` if no key or no randomness is available.
    pub fn seal(&mut self, payload: &[u8], receiver: IpAddr) -> Option<Vec<u8>> {
        let Some(cipher) = self.ciphers.first() else {
            tracing::debug!("cannot encrypt a datagram without a key");
            return None;
        };
        // Get each nonce from the kernel. An in-process generator would repeat its output in a
        // cloned VM.
        let mut nonce = [0; NONCE_BYTES];
        if let Err(error) = SysRng.try_fill_bytes(&mut nonce) {
            tracing::debug!(%error, "cannot generate a nonce for a datagram");
            return None;
        }
        self.counter += 1;
        let header: HeaderFields<'_> = (&self.name, self.session, self.counter, self.public_key);
        let mut body = match postcard::to_allocvec(&header) {
            Ok(encoded) => encoded,
            Err(error) => {
                tracing::debug!(%error, "cannot encode the header of a datagram");
                return None;
            }
        };
        body.extend_from_slice(payload);
        let additional_data = self.additional_data(receiver);
        let signed = [&additional_data, &*body].concat();
        let signature = self.private_key.sign(Purpose::Datagram, &signed);
        body.extend_from_slice(signature.bytes());
        let encrypted = cipher.encrypt_in_place(&XNonce::from(nonce), &additional_data, &mut body);
        if let Err(error) = encrypted {
            tracing::debug!(%error, "cannot encrypt a datagram");
            return None;
        }
        let mut datagram = Vec::with_capacity(1 + NONCE_BYTES + body.len());
        datagram.push(VERSION);
        datagram.extend_from_slice(&nonce);
        datagram.extend_from_slice(&body);
        Some(datagram)
    }

    /// The bytes that are authenticated but not sent. Their order is part of the protocol: version,
    /// cluster, receiver.
    fn additional_data(&self, receiver: IpAddr) -> [u8; ADDITIONAL_DATA_BYTES] {
        let receiver = match receiver {
            IpAddr::V4(v4) => v4.to_ipv6_mapped(),
            IpAddr::V6(v6) => v6,
        };
        let mut data = [0; ADDITIONAL_DATA_BYTES];
        data[0] = VERSION;
        data[1..33].copy_from_slice(&self.cluster);
        data[33..].copy_from_slice(&receiver.octets());
        data
    }

    /// Decrypts a datagram that was sent to the address `receiver`, and marks it as received. `now`
    /// is the wall clock time. A datagram that `admits` refuses has no effect on later ones.
    pub fn open(
        &mut self,
        datagram: &[u8],
        receiver: IpAddr,
        now: Duration,
        admits: impl FnOnce(Header<'_>) -> bool,
    ) -> Result<Opened, Rejected> {
        let (&version, rest) = datagram.split_first().ok_or(Rejected::Malformed)?;
        if version != VERSION {
            return Err(Rejected::Version);
        }
        let additional_data = self.additional_data(receiver);
        let body = self.decrypt(rest, &additional_data)?;
        let (body, signature) = body
            .split_last_chunk::<SIGNATURE_BYTES>()
            .ok_or(Rejected::Malformed)?;
        let ((sender, session, counter, key), payload) =
            postcard::take_from_bytes::<HeaderFields<'_>>(body).map_err(|_| Rejected::Malformed)?;
        let signed = [&additional_data, body].concat();
        if !key.verify(Purpose::Datagram, &signed, &Signature::new(*signature)) {
            return Err(Rejected::WrongSignature);
        }
        if !is_plausible_session(session, now) {
            return Err(Rejected::FutureSession);
        }
        if sender == self.name {
            // Our own datagrams may be reflected back to us. A different session means a clone, or
            // the original that we were cloned from.
            return Err(if key != self.public_key || session != self.session {
                Rejected::DuplicateName
            } else {
                Rejected::Replay
            });
        }
        let is_admitted = admits(Header {
            sender,
            session,
            key,
        });
        if !is_admitted {
            return Err(Rejected::NotAdmitted);
        }
        let window = self.senders.entry((key, sender.to_owned())).or_default();
        if session < window.session {
            return Err(Rejected::EndedSession(sender.to_owned()));
        }
        let is_new = window.accept(session, counter);
        if !is_new {
            return Err(Rejected::Replay);
        }
        Ok(Opened {
            sender: sender.to_owned(),
            session,
            key,
            payload: payload.to_vec(),
        })
    }

    /// Whether a datagram was sealed for this receiver, determined by trying to decrypt it.
    pub fn is_for(&self, datagram: &[u8], receiver: IpAddr) -> bool {
        let sealed = datagram.strip_prefix(&[VERSION]);
        sealed.is_some_and(|sealed| {
            self.decrypt(sealed, &self.additional_data(receiver))
                .is_ok()
        })
    }

    /// Whether a datagram was encrypted with one of our keys, for any cluster and receiver.
    /// Encrypting it again with the same nonce reveals the header without checking the tag, so the
    /// result is unauthenticated and only good for diagnostics.
    pub fn knows_key_of(&self, datagram: &[u8]) -> bool {
        let sealed = datagram.strip_prefix(&[VERSION]);
        let Some((nonce, sealed)) = sealed.and_then(<[u8]>::split_first_chunk::<NONCE_BYTES>)
        else {
            return false;
        };
        self.ciphers
            .iter()
            .any(|cipher| reveals_header(cipher, nonce, sealed))
    }

    /// Decrypts with the first key that works. `datagram` starts with the nonce.
    fn decrypt(&self, datagram: &[u8], additional_data: &[u8]) -> Result<Vec<u8>, Rejected> {
        let (nonce, sealed) = datagram
            .split_first_chunk::<NONCE_BYTES>()
            .filter(|(_, sealed)| sealed.len() >= TAG_BYTES)
            .ok_or(Rejected::Malformed)?;
        let nonce = XNonce::from(*nonce);
        for cipher in &self.ciphers {
            let mut body = sealed.to_vec();
            let decrypted = cipher.decrypt_in_place(&nonce, additional_data, &mut body);
            // The error has no details; it just means that this isn't the right key.
            if decrypted.is_ok() {
                return Ok(body);
            }
        }
        Err(Rejected::WrongKey)
    }
}

/// Whether encrypting `sealed` again, which undoes a stream cipher, yields a header with a sender
/// name. The wrong key produces noise, so any error means no.
fn reveals_header(cipher: &XChaCha20Poly1305, nonce: &[u8; NONCE_BYTES], sealed: &[u8]) -> bool {
    let mut body = sealed.to_vec();
    // The additional data only affects the tag, which we ignore.
    let revealed = cipher.encrypt_in_place(&XNonce::from(*nonce), &[], &mut body);
    let header = postcard::take_from_bytes::<HeaderFields<'_>>(&body);
    revealed.is_ok() && header.is_ok_and(|((sender, ..), _payload)| !sender.is_empty())
}

/// Datagrams accepted from one sender: its newest session, the highest counter, and a bitmap of the
/// last [`WINDOW`] counters (RFC 6479).
#[derive(Default)]
struct ReplayWindow {
    session: u64,
    highest: u64,
    seen: [u64; WINDOW_WORDS],
}

impl ReplayWindow {
    /// Marks a datagram as received; returns whether it is new. A later session starts an empty
    /// window, and counters start at 1.
    fn accept(&mut self, session: u64, counter: u64) -> bool {
        if session < self.session {
            return false;
        }
        if session > self.session {
            *self = Self {
                session,
                ..Self::default()
            };
        }
        // The word of the highest counter is partly unused, so the usable window is one word
        // shorter.
        let is_too_old = counter.saturating_add(WINDOW - WORD_BITS) <= self.highest;
        if counter == 0 || is_too_old {
            return false;
        }
        if counter > self.highest {
            self.slide_to(counter);
        }
        let word = &mut self.seen[Self::index(counter / WORD_BITS)];
        let bit = 1 << (counter % WORD_BITS);
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }

    /// Advances `highest` to `counter`, clearing the words of the ring buffer that get reused along
    /// the way.
    fn slide_to(&mut self, counter: u64) {
        let highest_word = self.highest / WORD_BITS;
        let new_words = counter / WORD_BITS - highest_word;
        for offset in 1..=new_words.min(WINDOW_WORDS as u64) {
            self.seen[Self::index(highest_word + offset)] = 0;
        }
        self.highest = counter;
    }

    /// Maps a word number to its position in the `seen` ring buffer.
    fn index(word: u64) -> usize {
        (word % WINDOW_WORDS as u64) as usize
    }
}

#[cfg(test)]
mod tests;
