//! The datagrams in which a node tells its peers the addresses of its new pods. `docs/develop/decisions/0020-announcements.md` explains them.

use std::net::IpAddr;

use gossip::signature::{Purpose, Signature};
use gossip::{PrivateKey, PublicKey};
use serde::{Deserialize, Serialize};

use super::new_pod::NewPod;
use crate::diagnostics::probe::NOTIFICATION_MAGIC;

/// Length of a signature in bytes.
const SIGNATURE_LENGTH: usize = 64;

/// New pods of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Notification {
    /// Increases with each notification of the node, so that an old one cannot be repeated.
    pub sequence: u64,
    pub pods: Vec<NewPod>,
}

/// A notification whose signature has not been verified.
#[derive(Debug)]
pub(super) struct Unverified<'a> {
    content: &'a [u8],
    signature: Signature,
    notification: Notification,
}

impl Notification {
    /// The magic number, the signature, and the signed content.
    pub fn encode(&self, key: &PrivateKey) -> Vec<u8> {
        // Serialization into a vector cannot fail.
        let content = postcard::to_allocvec(self).unwrap_or_default();
        let signature = key.sign(Purpose::PodAddresses, &content);
        [&NOTIFICATION_MAGIC[..], signature.bytes(), &content].concat()
    }
}

impl<'a> Unverified<'a> {
    /// `None` if the datagram is malformed.
    pub fn decode(datagram: &'a [u8]) -> Option<Self> {
        let signed = datagram.strip_prefix(NOTIFICATION_MAGIC)?;
        let (signature, content) = signed.split_first_chunk::<SIGNATURE_LENGTH>()?;
        Some(Self {
            content,
            signature: Signature::new(*signature),
            notification: postcard::from_bytes(content).ok()?,
        })
    }

    /// The addresses of all its pods.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let pods = self.notification.pods.iter();
        pods.flat_map(|pod| pod.addresses.iter().copied())
    }

    /// The notification, if it has been signed with this key.
    pub fn verify(self, key: &PublicKey) -> Option<Notification> {
        key.verify(Purpose::PodAddresses, self.content, &self.signature)
            .then_some(self.notification)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_the_signed_content_is_accepted() {
        let key = PrivateKey::new([1; 32]);
        let notification = Notification {
            sequence: 7,
            pods: vec![NewPod {
                uid: "uid".into(),
                addresses: vec!["10.0.1.2".parse().unwrap(), "fd00::2".parse().unwrap()],
            }],
        };
        let datagram = notification.encode(&key);
        let verify = |datagram: &[u8], key: &PublicKey| Unverified::decode(datagram)?.verify(key);
        assert_eq!(verify(&datagram, &key.public()), Some(notification));
        let other = PrivateKey::new([2; 32]).public();
        assert_eq!(verify(&datagram, &other), None);
        for index in 0..datagram.len() {
            let mut changed = datagram.clone();
            changed[index] ^= 1;
            assert_eq!(verify(&changed, &key.public()), None, "byte {index}");
            assert_eq!(verify(&datagram[..index], &key.public()), None);
        }
    }
}
