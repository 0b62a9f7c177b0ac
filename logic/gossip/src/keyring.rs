//! The active encryption keys: the configured keys, until a rotation replaces them.
//!
//! A rotation has three [`RotationPhase`]s, each of which begins once all nodes have stored the
//! previous one. A node only ever moves to a higher [`Step`], so the higher of two concurrent
//! rotations wins, and no node drops a key that another node still encrypts with.

use serde::{Deserialize, Serialize};

use crate::seal::Key;

/// Every superseded rotation leaves a key behind. Above this limit, the oldest key that isn't used
/// for encryption is dropped.
const MAX_KEYS: usize = 16;
/// A node that has missed more deferred rotations than this needs a token.
const MAX_FORMER_KEYS: usize = 4;

/// What a node does with the new key. The order of the variants is part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RotationPhase {
    /// The node decrypts with the new key.
    Added,
    /// The node also encrypts with the new key.
    Used,
    /// The node has dropped all other keys.
    Complete,
}

/// A phase of a rotation. Steps are ordered by their fields: generation, then fingerprint, then
/// phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Step {
    /// Higher than the generation of the last rotation that the initiator knew about.
    pub generation: u64,
    /// [`Key::fingerprint`] of the new key.
    pub fingerprint: u64,
    pub phase: RotationPhase,
}

/// What happens to the keys that are dropped when a rotation completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DroppedKeys {
    /// Discard the dropped keys, along with any remembered from earlier rotations.
    Discard,
    /// See [`Rotation::former`].
    Remember,
}

/// What a node stores about the last rotation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The highest step that the node has seen.
    pub step: Step,
    /// The new key of that step.
    pub key: Key,
    /// The keys after that step.
    pub keys: Vec<Key>,
    /// Fingerprints of the configured keys. From this rotation on, they act as aliases for `keys`.
    pub replaced: Vec<u64>,
    /// Keys replaced by deferred rotations, newest first. Used only to send the current key to
    /// members that were absent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former: Vec<Key>,
}

/// The encryption keys of this node, and the last rotation that has changed them.
#[derive(Debug)]
pub struct Keyring {
    keys: Vec<Key>,
    /// Fingerprints of the configured keys.
    configured: Vec<u64>,
    rotation: Option<Rotation>,
}

impl Keyring {
    /// Determines the active keys at startup. A configured key that the stored rotation replaced is
    /// substituted with that rotation's keys. If the configuration contains no such key, the
    /// rotation is discarded.
    pub fn new(configured: &[Key], rotation: Option<Rotation>) -> Self {
        // A rotation without keys can only come from a damaged file, and replaces nothing.
        let replaces = |rotation: &Rotation, key: &Key| {
            rotation.replaced.contains(&key.fingerprint()) && !rotation.keys.is_empty()
        };
        let rotation =
            rotation.filter(|rotation| configured.iter().any(|key| replaces(rotation, key)));
        let mut keys = Vec::new();
        for configured_key in configured {
            let applied = match &rotation {
                Some(rotation) if replaces(rotation, configured_key) => rotation.keys.as_slice(),
                _ => std::slice::from_ref(configured_key),
            };
            for key in applied {
                if !keys.contains(key) {
                    keys.push(key.clone());
                }
            }
        }
        Self {
            keys,
            configured: configured.iter().map(Key::fingerprint).collect(),
            rotation,
        }
    }

    /// The active keys. The first is used to encrypt; all are used to decrypt.
    pub fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// See [`Rotation::former`].
    pub fn former(&self) -> &[Key] {
        self.rotation
            .as_ref()
            .map_or(&[], |rotation| &rotation.former)
    }

    /// The last rotation, to be stored.
    pub fn rotation(&self) -> Option<&Rotation> {
        self.rotation.as_ref()
    }

    /// The highest step so far.
    pub fn step(&self) -> Option<Step> {
        self.rotation.as_ref().map(|rotation| rotation.step)
    }

    /// Advances to `step` if it is higher than the current step and its fingerprint matches `key`.
    /// Returns whether it advanced.
    pub fn advance(&mut self, step: Step, key: Key, dropped: DroppedKeys) -> bool {
        if Some(step) <= self.step() || key.fingerprint() != step.fingerprint {
            return false;
        }
        // Only the last phase drops keys, so `dropped` matters only there.
        let former = match (step.phase, dropped) {
            (RotationPhase::Added | RotationPhase::Used, _) => self.former().to_vec(),
            (RotationPhase::Complete, DroppedKeys::Discard) => Vec::new(),
            (RotationPhase::Complete, DroppedKeys::Remember) => {
                let all = self.keys.iter().chain(self.former());
                let others = all.filter(|other| **other != key);
                others.take(MAX_FORMER_KEYS).cloned().collect()
            }
        };
        match step.phase {
            RotationPhase::Added if self.keys.contains(&key) => {}
            RotationPhase::Added => self.keys.push(key.clone()),
            RotationPhase::Used => {
                self.keys.retain(|other| *other != key);
                self.keys.insert(0, key.clone());
            }
            RotationPhase::Complete => self.keys = vec![key.clone()],
        }
        if self.keys.len() > MAX_KEYS {
            // The first key encrypts, and the second is the oldest of the others.
            self.keys.remove(1);
        }
        self.rotation = Some(Rotation {
            step,
            key,
            keys: self.keys.clone(),
            replaced: self.configured.clone(),
            former,
        });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(secrets: &str) -> Vec<Key> {
        let key = |secret: &str| Key::from_secret(secret.as_bytes());
        secrets.split(' ').map(key).collect()
    }

    #[test]
    fn configured_key_is_replaced_by_its_rotated_successor() {
        let mut keyring = Keyring::new(&keys("old"), None);
        let key = Key::from_secret(b"new");
        for (phase, expected) in [
            (RotationPhase::Added, "old new"),
            (RotationPhase::Used, "new old"),
            (RotationPhase::Complete, "new"),
            (RotationPhase::Added, "new"),
        ] {
            let step = Step {
                generation: 1,
                fingerprint: key.fingerprint(),
                phase,
            };
            keyring.advance(step, key.clone(), DroppedKeys::Discard);
            assert_eq!(keyring.keys(), keys(expected));
        }
        for (file, expected) in [
            ("old", "new"),
            ("old manual", "new manual"),
            ("manual old", "manual new"),
            ("manual", "manual"),
            ("new old", "new"),
        ] {
            let restarted = Keyring::new(&keys(file), keyring.rotation().cloned());
            assert_eq!(restarted.keys(), keys(expected), "{file}");
        }
    }
}
