//! Polls the kernel for each WireGuard peer's last handshake and traffic counters.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use netlink::wireguard::{self, Peer, PublicKey};
use netlink::{Handle, nft};
use node_api::TunnelKeys;
use node_api::config::Encryption;
use node_api::names::TUNNELS;
use node_api::status::{EncryptionState, Tunnel};
use node_api::tunnel_keys::encode_key;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::debug;

use crate::core::State;
use crate::overlay::wireguard::fail_closed;
use crate::overlay::wireguard::pairs::{Pair, TunnelDevice};
use crate::system::clocks::wall_time;

const MIN_READ_INTERVAL: Duration = Duration::from_secs(5);
/// The interval grows with the number of peers, to keep an idle daemon's CPU usage flat.
const READ_INTERVAL_PER_PEER: Duration = Duration::from_millis(30);

/// Counters for encrypted traffic and for dropped unencrypted packets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TunnelCounters {
    /// The peers of each device by public key.
    peers: [BTreeMap<PublicKey, Peer>; 4],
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

    /// Builds the status document's encryption section.
    pub fn encryption_state(
        &self,
        state: &State,
        keys: TunnelKeys,
        keys_hash: u64,
    ) -> EncryptionState {
        // Count only the direct pair, since relayed packets pass through it too.
        let direct = Pair::Direct
            .devices()
            .map(|device| &self.peers[device.position()]);
        let peers = || direct.into_iter().flat_map(BTreeMap::values);
        let (dropped_sent, dropped_received) = self.dropped;
        let key_in_use = &keys.keys[usize::from(keys.uses_second)];
        let mode = *state.watch::<Option<Encryption>>().borrow();
        EncryptionState {
            mode: mode.unwrap_or(Encryption::Off),
            public_key: encode_key(key_in_use),
            received_bytes: peers().map(|peer| peer.received).sum(),
            sent_bytes: peers().map(|peer| peer.sent).sum(),
            dropped_sent,
            dropped_received,
            keys_hash,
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
        let count = out.borrow().peers[TunnelDevice::FIRST_DIRECT.position()].len();
        let peers = u32::try_from(count).unwrap_or(u32::MAX);
        sleep(MIN_READ_INTERVAL.max(READ_INTERVAL_PER_PEER * peers)).await;
    }
}

fn read() -> netlink::Result<TunnelCounters> {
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
