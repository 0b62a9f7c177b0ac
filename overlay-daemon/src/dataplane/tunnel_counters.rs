//! The last handshakes and the traffic of the WireGuard peers, from the counters of the kernel.

use std::collections::BTreeMap;
use std::time::Duration;

use netlink::wireguard::{self, Peer, PublicKey};
use netlink::{Handle, nft};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::debug;

use crate::config::{Config, Encryption};
use crate::model::names::TUNNELS;
use crate::reconcile::closure;

const MIN_READ_INTERVAL: Duration = Duration::from_secs(5);
/// The interval grows with the number of peers, so that the CPU time of an idle daemon does not.
const READ_INTERVAL_PER_PEER: Duration = Duration::from_millis(30);

/// The counters of encrypted and of dropped packets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TunnelCounters {
    /// The peers of each device by public key.
    peers: [BTreeMap<PublicKey, Peer>; 2],
    /// See [`closure::dropped_packets`].
    pub dropped: (u64, u64),
}

impl TunnelCounters {
    /// A peer of a device.
    pub fn get(&self, (device, key): (usize, PublicKey)) -> Option<&Peer> {
        self.peers[device].get(&key)
    }

    /// Received and sent bytes of all peers.
    pub fn totals(&self) -> (u64, u64) {
        let peers = self.peers.iter().flat_map(BTreeMap::values);
        peers.fold((0, 0), |(received, sent), peer| {
            (received + peer.received, sent + peer.sent)
        })
    }
}

/// Reads the counters periodically. Does not return.
pub async fn run(config: &Config, out: watch::Sender<TunnelCounters>) {
    if config.encryption == Encryption::Off {
        return std::future::pending().await;
    }
    loop {
        // The kernel can be busy with other devices for seconds.
        match spawn_blocking(read).await {
            Ok(Ok(counters)) => drop(out.send_replace(counters)),
            Ok(Err(error)) => debug!(%error, "cannot read the WireGuard devices"),
            Err(error) => debug!(%error, "reading the WireGuard devices was interrupted"),
        }
        let peers = u32::try_from(out.borrow().peers[0].len()).unwrap_or(u32::MAX);
        sleep(MIN_READ_INTERVAL.max(READ_INTERVAL_PER_PEER * peers)).await;
    }
}

fn read() -> netlink::Result<TunnelCounters> {
    let (mut route, mut wireguard) = (Handle::new()?, wireguard::Handle::new()?);
    let mut counters = TunnelCounters::default();
    for (peers, name) in counters.peers.iter_mut().zip(TUNNELS) {
        if let Some(link) = route.link(name)? {
            let device = wireguard.device(link.index)?;
            *peers = device.unwrap_or_default().peers;
        }
    }
    counters.dropped = closure::dropped_packets(&mut nft::Handle::new()?)?;
    Ok(counters)
}
