//! The key pair of a node. It signs the node's record and datagrams (Ed25519, RFC 8032), so that no
//! other member can speak for it.
//!
//! Records don't carry signed grants. That would halve the number of records per datagram, and
//! every change of electors would require new records on all nodes.

use std::fmt;
use std::str::FromStr;

use ed25519_dalek::{Signer, SigningKey, VerifyingKey};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha512};

use crate::limits::SIGNATURE_BYTES;

/// What is signed. A signature for one purpose is not valid for another one.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    Record,
    Datagram,
    /// The addresses of new pods, which nodes send to each other independently of the gossip
    /// protocol.
    PodAddresses,
}

impl Purpose {
    /// The bytes that are signed: a prefix for the purpose, then the content.
    fn message(self, content: &[u8]) -> Vec<u8> {
        let prefix: &[u8] = match self {
            Self::Record => b"heddle gossip record\0",
            Self::Datagram => b"heddle gossip datagram\0",
            Self::PodAddresses => b"heddle pod addresses\0",
        };
        [prefix, content].concat()
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivateKey(#[serde(with = "hex_or_bytes")] [u8; 32]);

impl PrivateKey {
    pub fn new(random: [u8; 32]) -> Self {
        Self(random)
    }

    /// The public key, which identifies the node to others.
    pub fn public(&self) -> PublicKey {
        PublicKey(SigningKey::from_bytes(&self.0).verifying_key().to_bytes())
    }

    /// The secret bytes, for use with TLS 1.3. Everything that TLS signs starts with spaces, so its
    /// signatures aren't valid for any [`Purpose`].
    pub fn reveal(&self) -> &[u8; 32] {
        &self.0
    }

    pub fn sign(&self, purpose: Purpose, content: &[u8]) -> Signature {
        let key = SigningKey::from_bytes(&self.0);
        Signature(key.sign(&purpose.message(content)).to_bytes())
    }

    /// Encrypts or decrypts a secret of up to 64 bytes, so that only this node and `peer` can read
    /// it. The secret is XORed with a hash of the two nodes' X25519 shared key. `context` acts as a
    /// nonce: never reuse it for another secret. The result isn't authenticated.
    ///
    /// Returns `None` if the secret is too long, or if the peer's key is invalid or weak, like
    /// [`PublicKey::UNKNOWN`].
    pub fn mask(&self, peer: PublicKey, context: u64, secret: &[u8]) -> Option<Vec<u8>> {
        // The error only says that the bytes aren't a valid key.
        let peer = VerifyingKey::from_bytes(&peer.0).ok()?;
        if peer.is_weak() {
            return None;
        }
        let own_scalar = SigningKey::from_bytes(&self.0).to_scalar_bytes();
        let shared_secret = peer.to_montgomery().mul_clamped(own_scalar);
        let pad = Sha512::new()
            .chain_update(b"heddle gossip mask\0")
            .chain_update(shared_secret.as_bytes())
            .chain_update(context.to_be_bytes())
            .finalize();
        if secret.len() > pad.len() {
            return None;
        }
        let masked = secret
            .iter()
            .zip(pad)
            .map(|(byte, pad_byte)| byte ^ pad_byte);
        Some(masked.collect())
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey(..)")
    }
}

#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct PublicKey(#[serde(with = "hex_or_bytes")] [u8; 32]);

impl PublicKey {
    /// The placeholder key for a record or grant that was stored without a key. It identifies no
    /// node, and verifies no signature. Electors send such grants to each other in a handover, so
    /// this value is part of the protocol.
    pub const UNKNOWN: Self = Self([0; 32]);

    pub fn is_known(self) -> bool {
        self != Self::UNKNOWN
    }

    /// Whether this stored key may belong to the node with `key`: the two are equal, or the stored
    /// key is unknown.
    pub fn admits(self, key: Self) -> bool {
        self == key || !self.is_known()
    }

    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Whether the key's owner made `signature` over `content`. An invalid key and a wrong
    /// signature both yield `false`.
    pub fn verify(&self, purpose: Purpose, content: &[u8], signature: &Signature) -> bool {
        let signature = ed25519_dalek::Signature::from_bytes(&signature.0);
        VerifyingKey::from_bytes(&self.0).is_ok_and(|key| {
            key.verify_strict(&purpose.message(content), &signature)
                .is_ok()
        })
    }
}

/// Formats the key as hex.
impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl FromStr for PublicKey {
    type Err = InvalidKey;

    fn from_str(text: &str) -> Result<Self, InvalidKey> {
        decode_hex(text).map(Self).ok_or(InvalidKey)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected 64 hexadecimal digits")]
pub struct InvalidKey;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature(#[serde(with = "hex_or_bytes")] [u8; SIGNATURE_BYTES]);

impl Signature {
    pub fn new(bytes: [u8; SIGNATURE_BYTES]) -> Self {
        Self(bytes)
    }

    pub fn bytes(&self) -> &[u8; SIGNATURE_BYTES] {
        &self.0
    }
}

impl Default for Signature {
    fn default() -> Self {
        Self([0; SIGNATURE_BYTES])
    }
}

/// Encodes bytes as text in the state file, and as bytes in messages.
mod hex_or_bytes {
    use std::borrow::Cow;

    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer, const N: usize>(
        bytes: &[u8; N],
        to: S,
    ) -> Result<S::Ok, S::Error> {
        if !to.is_human_readable() {
            return to.serialize_bytes(bytes);
        }
        to.serialize_str(&hex::encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>, const N: usize>(
        from: D,
    ) -> Result<[u8; N], D::Error> {
        if !from.is_human_readable() {
            let bytes = <&[u8]>::deserialize(from)?;
            return bytes
                .try_into()
                .map_err(|_| D::Error::invalid_length(bytes.len(), &"a key or signature"));
        }
        let text = Cow::<str>::deserialize(from)?;
        super::decode_hex(&text)
            .ok_or_else(|| D::Error::custom(format!("expected {} hexadecimal digits", 2 * N)))
    }
}

/// Decodes exactly 2 × `N` hex digits. Returns `None` for any other text.
fn decode_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_is_valid_for_one_key_purpose_and_content() {
        let (key, other) = (PrivateKey::new([1; 32]), PrivateKey::new([2; 32]));
        let signature = key.sign(Purpose::Record, b"content");
        let public = key.public();
        assert!(public.verify(Purpose::Record, b"content", &signature));
        assert!(!public.verify(Purpose::Datagram, b"content", &signature));
        assert!(!public.verify(Purpose::Record, b"other", &signature));
        assert!(
            !other
                .public()
                .verify(Purpose::Record, b"content", &signature)
        );
        assert!(!PublicKey::UNKNOWN.verify(Purpose::Record, b"content", &Signature::default()));
    }
}
