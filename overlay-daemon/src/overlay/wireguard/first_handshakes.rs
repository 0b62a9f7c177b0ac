//! Retries initial WireGuard handshakes that crossed in flight.
//!
//! Two nodes that learn each other's keys at the same time both send an initiation. Each discards
//! its own handshake when it answers the other's, and the kernel only retries after five seconds
//! (`REKEY_TIMEOUT`, drivers/net/wireguard/messages.h). Re-adding the peer starts a new handshake
//! immediately. Only the node with the lower key does this.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use netlink::wireguard::{DeviceChange, DeviceConfig, Peer, PublicKey};

/// Longer than the round trip of most underlays.
const HANDSHAKE_TIME: Duration = Duration::from_millis(250);

/// The peers that were recently added to a device, and when.
#[derive(Debug, Default)]
pub(super) struct FirstHandshakes(BTreeMap<PublicKey, Instant>);

impl FirstHandshakes {
    /// Records the peers that these changes add.
    pub fn record(&mut self, changes: &[DeviceChange], now: Instant) {
        for change in changes {
            if let DeviceChange::SetPeer {
                key,
                endpoint: Some(_),
                ..
            } = change
            {
                self.0.insert(*key, now);
            }
        }
    }

    /// Forgets the peers whose first handshake should be complete by now. Returns the changes that
    /// retry the handshake with those whose initiation crossed ours.
    pub fn take_repetitions(&mut self, device: &DeviceConfig, now: Instant) -> Vec<DeviceChange> {
        let mut changes = Vec::new();
        for (key, added) in std::mem::take(&mut self.0) {
            if now < added + HANDSHAKE_TIME {
                self.0.insert(key, added);
                continue;
            }
            let Some(peer) = device.peers.get(&key) else {
                continue;
            };
            let has_crossed = peer.received > 0 && peer.last_handshake.is_none();
            let has_lower_key = device.public_key < Some(key);
            if has_crossed && has_lower_key {
                changes.extend(renewal(key, peer));
            }
        }
        changes
    }
}

/// Returns the changes that remove a peer and re-add it with the same settings.
pub(super) fn renewal(key: PublicKey, peer: &Peer) -> [DeviceChange; 2] {
    [
        DeviceChange::RemovePeer(key),
        DeviceChange::SetPeer {
            key,
            endpoint: peer.endpoint,
            keepalive: peer.keepalive,
            allowed_ips: peer.allowed_ips.clone(),
        },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_with_the_lower_key_retries_a_crossed_handshake_once() {
        let endpoint = "192.0.2.1:7950".parse().unwrap();
        let crossed = Peer {
            endpoint: Some(endpoint),
            received: 148,
            ..Peer::default()
        };
        let repetitions = |own: u8, peer: &Peer| {
            let (key, start) = ([2; 32], Instant::now());
            let device = DeviceConfig {
                public_key: Some([own; 32]),
                peers: [(key, peer.clone())].into(),
                ..DeviceConfig::default()
            };
            let mut handshakes = FirstHandshakes::default();
            let added = DeviceChange::SetPeer {
                key,
                endpoint: Some(endpoint),
                keepalive: 0,
                allowed_ips: [].into(),
            };
            handshakes.record(&[added], start);
            [0, 1, 2].map(|n| {
                handshakes
                    .take_repetitions(&device, start + n * HANDSHAKE_TIME)
                    .len()
            })
        };
        assert_eq!(repetitions(1, &crossed), [0, 2, 0]);
        assert_eq!(repetitions(3, &crossed), [0; 3]);
        let silent = Peer {
            received: 0,
            ..crossed.clone()
        };
        let complete = Peer {
            last_handshake: Some(Duration::ZERO),
            ..crossed
        };
        assert_eq!(
            [&silent, &complete].map(|peer| repetitions(1, peer)),
            [[0; 3]; 2]
        );
    }
}
