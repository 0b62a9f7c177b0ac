//! Polls the kernel for each WireGuard peer's last handshake and traffic counters.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use netlink::wireguard::{self, Peer, PublicKey};
use netlink::{Handle, nft};
use node_api::names::TUNNELS;
use node_api::status::{EncryptionState, Tunnel};
use node_api::tunnel_keys::encode_key;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::debug;

use crate::overlay::wireguard::encryption::TunnelSummary;
use crate::overlay::wireguard::fail_closed;
use crate::overlay::wireguard::tunnel_device::TunnelDevice;
use crate::system::clocks::wall_time;

const MIN_READ_INTERVAL: Duration = Duration::from_secs(5);
/// The interval grows with the number of peers, to keep an idle daemon's CPU usage flat.
const READ_INTERVAL_PER_PEER: Duration = Duration::from_millis(30);

/// Counters for encrypted traffic and for dropped unencrypted packets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TunnelCounters {
    /// The peers of each device by public key.
    peers: [BTreeMap<PublicKey, Peer>; 2],
    /// Dropped packets as (sent, received). See [`fail_closed::unencrypted_drops`].
    dropped: (u64, u64),
}

impl TunnelCounters {
    pub fn tunnel(&self, (device, key): (TunnelDevice, PublicKey)) -> Tunnel {
        let age = |time: Duration| wall_time().saturating_sub(time).as_secs();
        let peer = self.peers[device.position()].get(&key);
        peer.map_or_else(Tunnel::default, |peer| Tunnel {
            handshake_s: peer.last_handshake.map(age),
            received_bytes: peer.received,
            sent_bytes: peer.sent,
        })
    }

    /// The number of bytes received from the peer with this key, summed over all devices.
    pub(super) fn received_from(&self, key: &PublicKey) -> u64 {
        let peers = self.peers.iter().filter_map(|peers| peers.get(key));
        peers.map(|peer| peer.received).sum()
    }

    /// Builds the status document's encryption section.
    pub fn encryption_state(&self, tunnels: &TunnelSummary) -> EncryptionState {
        // Count only the direct device, since relayed packets pass through it too.
        let peers = || self.peers[TunnelDevice::Direct.position()].values();
        let (dropped_sent, dropped_received) = self.dropped;
        EncryptionState {
            mode: tunnels.mode,
            public_key: encode_key(&tunnels.own_key),
            received_bytes: peers().map(|peer| peer.received).sum(),
            sent_bytes: peers().map(|peer| peer.sent).sum(),
            dropped_sent,
            dropped_received,
            keys_hash: tunnels.keys_hash,
        }
    }
}

pub(super) async fn run(out: watch::Sender<TunnelCounters>) -> Infallible {
    loop {
        // The read can block for seconds while the kernel is busy with other devices.
        match spawn_blocking(read).await {
            Ok(Ok(counters)) => {
                out.send_replace(counters);
            }
            Ok(Err(error)) => debug!(%error, "cannot read the WireGuard devices"),
            Err(error) => debug!(%error, "reading the WireGuard devices was interrupted"),
        }
        let count = out.borrow().peers[TunnelDevice::Direct.position()].len();
        let peers = u32::try_from(count).unwrap_or(u32::MAX);
        sleep(MIN_READ_INTERVAL.max(READ_INTERVAL_PER_PEER * peers)).await;
    }
}

pub(super) fn read() -> netlink::Result<TunnelCounters> {
    let mut route = Handle::new()?;
    let mut wireguard = wireguard::Handle::new()?;
    let mut counters = TunnelCounters::default();
    for (peers, name) in counters.peers.iter_mut().zip(TUNNELS) {
        if let Some(link) = route.link(name)? {
            let device = wireguard.device(link.index)?;
            *peers = device.unwrap_or_default().peers;
        }
    }
    counters.dropped = fail_closed::unencrypted_drops(&mut nft::Handle::new()?)?;
    Ok(counters)
}
